// A library for LD_PRELOAD that holds up one thread of a broker, or delays all its syncs.
//
// The file `hinder` in the working directory has the current order, which faults.sh overwrites in place:
// "sleep THREAD", "spin THREAD", "sync MILLISECONDS" or "none". The file is mapped, so a check needs no system call.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const char *order = "none";
static int (*read_clock)(clockid_t, struct timespec *);

__attribute__((constructor)) static void map_order(void) {
    int file = open("hinder", O_RDONLY);
    order = mmap(NULL, 1, PROT_READ, MAP_SHARED, file, 0);
    if (order == MAP_FAILED) abort();
    close(file);
    read_clock = dlsym(RTLD_NEXT, "clock_gettime");
}

// The number that follows `verb`, or 0 if the order has another verb.
static long ordered(const char *verb) {
    atomic_thread_fence(memory_order_acquire);
    return strncmp(order, verb, strlen(verb)) == 0 ? atol(order + strlen(verb)) : 0;
}

static int is_for_this_thread(const char *verb) {
    static __thread long thread;
    if (thread == 0) thread = gettid();
    return ordered(verb) == thread;
}

// A shard reads the clock in every turn.
int clock_gettime(clockid_t clock, struct timespec *time) {
    while (is_for_this_thread("sleep")) usleep(20000);
    while (is_for_this_thread("spin")) {}
    return read_clock ? read_clock(clock, time) : syscall(SYS_clock_gettime, clock, time);
}

static void delay_sync(void) {
    long delay_ms = ordered("sync");
    if (delay_ms > 0) usleep(delay_ms * 1000);
}

int fsync(int file) {
    delay_sync();
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    delay_sync();
    return syscall(SYS_fdatasync, file);
}
