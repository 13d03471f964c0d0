# shellcheck shell=sh
# A hook of mmdebstrap: turns the packages unpacked in $1 into the base of the image.
set -eu
cd "$1"

# Vulnerability scanners look for the versions here.
mkdir -p var/lib/dpkg/status.d
for package in var/cache/apt/archives/*.deb; do
    dpkg-deb --field "$package" >"var/lib/dpkg/status.d/$(dpkg-deb --field "$package" Package)"
done
printf 'ID=debian\nVERSION_ID="12"\n' >etc/os-release

for applet in $(chroot . /bin/busybox --list); do
    [ -e "bin/$applet" ] || ln -s busybox "bin/$applet"
done
rm -rf usr/lib/*/gconv usr/share/man usr/share/lintian
# mmdebstrap has copied these from the build machine.
rm -f etc/resolv.conf etc/hostname

printf 'root:x:0:0::/:/bin/sh\nbifro-uring:x:1883:1883::/var/lib/bifro-uring:/bin/false\n' >etc/passwd
printf 'root:x:0:\nbifro-uring:x:1883:\n' >etc/group
echo 'hosts: files dns' >etc/nsswitch.conf
# Writable for group 0, which a container with an arbitrary user id has.
install -d -o 1883 -g 0 -m 770 var/lib/bifro-uring
