#!/usr/bin/env bash
# Builds packages for this machine's architecture into target/package, and prints their paths.
#
#   scripts/package.sh KIND...
#
#   tar      an archive with the programs, manuals, systemd unit and an installer
#   deb      the same for Debian and Ubuntu
#   image    a container image, for `docker load` or `podman load`
#   chart    the Helm chart
#
# Missing tools are installed: with apt-get (root or sudo), or into the user's cache.
#
#   BIFRO_BINARIES=DIR       package the programs in DIR instead of building them for glibc 2.28
#   BIFRO_PACKAGES=DIR       write the packages there
#   BIFRO_REVISION=N         revision of the .deb (default 1): raise it to ship the same version again
#   DEBFULLNAME, DEBEMAIL    maintainer of the .deb
set -euo pipefail
umask 022
binaries=${BIFRO_BINARIES:+$(realpath "$BIFRO_BINARIES")}
out=$(realpath -m "${BIFRO_PACKAGES:-$(dirname "$0")/../target/package}")
cd "$(dirname "$0")/.."
source scripts/package/tools.sh

readonly NAME=bifro-uring SOURCES=scripts/package PROGRAMS=(bifro-uring bifroctl bifro-bench)
readonly GLIBC=2.28 IMAGE_SUITE=bookworm IMAGE_GLIBC=2.36
VERSION=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
ARCH=$(uname -m)
readonly VERSION ARCH TARGET=$ARCH-unknown-linux-gnu
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}

usage() {
    sed -n '2,/^set/s/^# \{0,1\}//p' scripts/package.sh
    exit "$1"
}

glibc_needed() {
    (cd "$binaries" && readelf --version-info "${PROGRAMS[@]}") | grep -oP 'GLIBC_\K[0-9.]+' | sort -V | tail -n 1
}

runs_on_glibc() { printf '%s\n' "$(glibc_needed)" "$1" | sort -V --check=quiet; }

build() {
    need cc build-essential
    use_python cargo-zigbuild==0.25.1 ziglang==0.17.1
    local target_dir=${CARGO_TARGET_DIR:-target}
    # Not --workspace, which would turn on the simulator's features.
    cargo zigbuild --locked --profile dist --target "$TARGET.$GLIBC" --target-dir "$target_dir" "${crates[@]}"
    binaries=$target_dir/$TARGET/dist
    runs_on_glibc $GLIBC || fail "the programs need glibc $(glibc_needed), not $GLIBC: see \`objdump -T\`"
}

# Fills $work/prefix with what all packages have below /usr, once.
stage() {
    local share=$work/prefix/share completions=$work/manuals/completions program crates
    [ ! -d "$share" ] || return 0
    command -v cargo >/dev/null || fail "install Rust first: https://rustup.rs"
    need readelf binutils
    scripts/require.sh python3
    crates=(--package bifro-uring --package bifro-bench)
    [ -n "$binaries" ] || build
    for program in "${PROGRAMS[@]}"; do
        [ -x "$binaries/$program" ] || fail "$binaries has no $program: build it, or unset BIFRO_BINARIES"
        install -D --strip "$binaries/$program" "$work/prefix/bin/$program"
        "$binaries/$program" --write-manuals "$work/manuals" >&2
        install -Dm644 "$completions/$program.bash" "$share/bash-completion/completions/$program"
        install -Dm644 "$completions/_$program" -t "$share/zsh/site-functions"
        install -Dm644 "$completions/$program.fish" -t "$share/fish/vendor_completions.d"
    done
    runs_on_glibc $GLIBC || echo "note: the programs in $binaries need glibc $(glibc_needed) or newer" >&2
    install -Dm644 "$work"/manuals/man1/* -t "$share/man/man1"
    gzip -9n "$share"/man/man1/*
    install -Dm644 README.md CHANGELOG.md LICENSE -t "$share/doc/$NAME"
    # At their paths in the repository, so that the pages' links work.
    cp -r --dereference --parents --no-preserve=mode docs compose.yaml cmd/node.toml cmd/examples \
        $SOURCES/{image/node.toml,chart/{values.yaml,files/{alerts.yml,dashboard.json}},systemd/$NAME.service} \
        scripts/monitoring/{{alerts,prometheus,otel-collector}.yml,dashboard.json,telegraf.conf} "$share/doc/$NAME"
    python3 $SOURCES/notices.py "$TARGET" "${crates[@]}" >"$share/doc/$NAME/copyright"
}

package_tar() {
    local name=$NAME-$VERSION-linux-$ARCH
    stage
    cp -al "$work/prefix" "$work/$name"
    install -Dm644 $SOURCES/systemd/$NAME* -t "$work/$name/lib/systemd/system"
    sed -i 's|/usr/bin/|/usr/local/bin/|' "$work/$name"/lib/systemd/system/*.service
    install -Dm644 $SOURCES/systemd/node.toml -t "$work/$name/etc"
    install $SOURCES/tar/install.sh "$work/$name"
    file=$name.tar.gz
    tar -C "$work" --sort=name --owner=0 --group=0 --mtime="@$SOURCE_DATE_EPOCH" -czf "$work/$file" "$name"
}

package_deb() {
    local root=$work/deb version=${VERSION/-/\~}-${BIFRO_REVISION:-1} arch depends
    need dpkg-deb dpkg
    stage
    arch=$(dpkg --print-architecture)
    depends="libc6 (>= $(glibc_needed)), passwd"
    if [[ $(readelf --dynamic "$work"/prefix/bin/*) = *libgcc_s* ]]; then depends+=", libgcc-s1 | libgcc1"; fi
    install -D $SOURCES/deb/{preinst,postinst,prerm,postrm} -t "$root/DEBIAN"
    cp -al "$work/prefix" "$root/usr"
    mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
    install -Dm644 $SOURCES/systemd/$NAME* -t "$root/lib/systemd/system"
    install -Dm644 $SOURCES/systemd/node.toml -t "$root/etc/$NAME"
    echo /etc/$NAME/node.toml >"$root/DEBIAN/conffiles"
    (cd "$root" && find lib usr -type f | sort | xargs md5sum >DEBIAN/md5sums)
    cat $SOURCES/deb/control - >"$root/DEBIAN/control" <<END
Version: $version
Architecture: $arch
Maintainer: ${DEBFULLNAME:-Local build} <${DEBEMAIL:-root@localhost}>
Installed-Size: $(du -sk --apparent-size "$root" | cut -f 1)
Depends: $depends
END
    file=${NAME}_${version}_$arch.deb
    # Ubuntu's default is zstd, which Debian reads only from version 12 on.
    dpkg-deb --root-owner-group -Zgzip -z6 --build "$root" "$work/$file" >/dev/null
}

package_image() {
    local context=$work/image tag=localhost/$NAME:$VERSION
    need buildah buildah uidmap
    need mmdebstrap mmdebstrap debian-archive-keyring
    stage
    runs_on_glibc $IMAGE_GLIBC || fail "the image has glibc $IMAGE_GLIBC, too old for $binaries: unset BIFRO_BINARIES"
    install -Dm644 $SOURCES/image/{Containerfile,node.toml} -t "$context"
    cp -al "$work/prefix" "$context/usr"
    mmdebstrap --quiet --variant=extract --include=libc6,libc-bin,libgcc-s1,busybox \
        --extract-hook="$(cat $SOURCES/image/base.sh)" $IMAGE_SUITE "$context/base.tar"
    file=$NAME-$VERSION-image-$ARCH.tar
    local buildah=(buildah --root "$work/storage" --runroot "$work/run" --storage-driver vfs)
    # Docker's format, because the OCI one has no HEALTHCHECK.
    "${buildah[@]}" build --quiet --format docker --isolation chroot --timestamp "$SOURCE_DATE_EPOCH" \
        --label "org.opencontainers.image.version=$VERSION" --tag "$tag" "$context" >/dev/null
    "${buildah[@]}" push --quiet "$tag" "docker-archive:$work/$file:$tag"
    "${buildah[@]}" rmi "$tag" >/dev/null
}

package_chart() {
    need_helm
    file=$NAME-$VERSION.tgz
    helm package $SOURCES/chart --version "$VERSION" --app-version "$VERSION" --destination "$work" >/dev/null
}

[ $# -gt 0 ] || usage 2 >&2
for kind; do
    case $kind in
        tar | deb | image | chart) ;;
        -h | --help) usage 0 ;;
        *) fail "\"$kind\" is no kind of package: use tar, deb, image or chart" ;;
    esac
done
mkdir -p "$out"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
for kind in $(printf '%s\n' "$@" | sort -u); do
    "package_$kind"
    mv "$work/$file" "$out"
    (cd "$out" && sha256sum "$file" >"$file.sha256")
    echo "$out/$file"
done
