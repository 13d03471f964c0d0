// A library for LD_PRELOAD that holds up one thread of a broker, delays all its syncs, or sets its monotonic clock back.
//
// The file `hinder` in the working directory has the current order, which faults.sh overwrites in place:
// "sleep THREAD", "spin THREAD", "sync MILLISECONDS" or "none". The file is mapped, so a check needs no system call.
// The file `suspended` has the seconds that the clock has missed. HINDER_SYNC_MS adds to every sync.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const char *order = "none";
static const char *suspended = "0";
static long usual_sync_ms;
static int (*read_clock)(clockid_t, struct timespec *);

static const char *map(const char *name) {
    int file = open(name, O_RDONLY);
    const char *text = mmap(nullptr, 1, PROT_READ, MAP_SHARED, file, 0);
    if (text == MAP_FAILED) abort();
    close(file);
    return text;
}

[[gnu::constructor]] static void map_orders() {
    const char *sync_ms = getenv("HINDER_SYNC_MS");
    usual_sync_ms = sync_ms ? atol(sync_ms) : 0;
    order = map("hinder");
    suspended = map("suspended");
    read_clock = dlsym(RTLD_NEXT, "clock_gettime");
}

static long suspended_s() {
    atomic_thread_fence(memory_order_acquire);
    return atol(suspended);
}

// The number that follows `verb`, or 0 if the order has another verb.
static long ordered(const char *verb) {
    atomic_thread_fence(memory_order_acquire);
    return strncmp(order, verb, strlen(verb)) == 0 ? atol(order + strlen(verb)) : 0;
}

static bool is_for_this_thread(const char *verb) {
    static thread_local long thread;
    if (thread == 0) thread = gettid();
    return ordered(verb) == thread;
}

// A shard reads the clock in every turn.
int clock_gettime(clockid_t clock, struct timespec *time) {
    while (is_for_this_thread("sleep")) usleep(20000);
    while (is_for_this_thread("spin")) {}
    for (;;) {
        long missed_s = suspended_s();
        int result = read_clock ? read_clock(clock, time) : syscall(SYS_clock_gettime, clock, time);
        // Like a paused virtual machine, it stops the clock since boot too. Only the wall clock is corrected.
        if (result == 0 && (clock == CLOCK_MONOTONIC || clock == CLOCK_BOOTTIME)) time->tv_sec -= missed_s;
        if (suspended_s() == missed_s) return result;
    }
}

// Rust's threads wait for a futex until a time of the monotonic clock. The kernel needs that time by the true clock.
long syscall(long number, ...) {
    static long (*_Atomic call)(long, ...);
    if (!call) call = dlsym(RTLD_NEXT, "syscall");
    long words[6];
    va_list arguments;
    va_start(arguments);
    for (int i = 0; i < 6; i++) words[i] = va_arg(arguments, long);
    va_end(arguments);
    struct timespec deadline;
    if (number == SYS_futex && (int)words[1] == FUTEX_WAIT_BITSET_PRIVATE && words[3]) {
        deadline = *(struct timespec *)words[3];
        deadline.tv_sec += suspended_s();
        words[3] = (long)&deadline;
    }
    return call(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}

static void delay_sync() {
    long delay_ms = usual_sync_ms + ordered("sync");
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
