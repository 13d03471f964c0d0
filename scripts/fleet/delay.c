// delay DEVICE MICROSECONDS: hands each packet of a TUN device back to the kernel after this time.
// It stands in for netem, which many kernels lack.
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/queue.h>
#include <time.h>
#include <unistd.h>

// TUN_F_USO4 and TUN_F_USO6, which the headers before Linux 6.2 lack.
constexpr unsigned UDP_SEGMENTATION = 0x20 | 0x40;
constexpr int64_t NS_PER_S = 1'000'000'000;

struct packet {
    STAILQ_ENTRY(packet) next;
    int64_t due_ns;
    size_t length;
    char bytes[];
};

static STAILQ_HEAD(, packet) on_the_way = STAILQ_HEAD_INITIALIZER(on_the_way);

static int64_t now_ns() {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * NS_PER_S + now.tv_nsec;
}

static int attach(const char *name) {
    struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR};
    strncpy(request.ifr_name, name, IFNAMSIZ - 1);
    int device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (device < 0 || ioctl(device, TUNSETIFF, &request) < 0) err(1, "%s", name);
    // A batch of datagrams then passes as one packet. An older kernel refuses this, which only costs CPU time.
    ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | UDP_SEGMENTATION);
    return device;
}

static void take_packet(int device, int64_t delay_ns) {
    static char buffer[1 << 17];
    ssize_t length = read(device, buffer, sizeof buffer);
    if (length < 0) err(1, "read");
    struct packet *packet = malloc(sizeof *packet + length);
    if (!packet) err(1, "malloc");
    *packet = (struct packet){.due_ns = now_ns() + delay_ns, .length = length};
    memcpy(packet->bytes, buffer, length);
    STAILQ_INSERT_TAIL(&on_the_way, packet, next);
}

// Returns the time until the next packet is due.
static int64_t deliver_due(int device) {
    for (struct packet *packet; (packet = STAILQ_FIRST(&on_the_way)); free(packet)) {
        int64_t left_ns = packet->due_ns - now_ns();
        if (left_ns > 0) return left_ns;
        if (write(device, packet->bytes, packet->length) < 0) warn("a packet is lost");
        STAILQ_REMOVE_HEAD(&on_the_way, next);
    }
    return NS_PER_S;
}

int main(int count, char **arguments) {
    if (count != 3) errx(2, "usage: delay DEVICE MICROSECONDS");
    struct pollfd device = {.fd = attach(arguments[1]), .events = POLLIN};
    int64_t delay_ns = atoll(arguments[2]) * 1000;
    for (;;) {
        int64_t left_ns = deliver_due(device.fd);
        struct timespec left = {left_ns / NS_PER_S, left_ns % NS_PER_S};
        if (ppoll(&device, 1, &left, nullptr) > 0) take_packet(device.fd, delay_ns);
    }
}
