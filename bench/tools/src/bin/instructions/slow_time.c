// Preloaded into a broker, it lets time pass SLOWNESS times as slowly, from the moment in the file SLOW_FROM_FILE on.
// That is a reading of the monotonic clock in nanoseconds. It covers the calls that a broker on epoll makes.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { SECOND = 1000000000 };

static const volatile int64_t *slow_from;
static int64_t wall_ahead;
static typeof(clock_gettime) *real_clock_gettime;
static typeof(syscall) *real_syscall;

static int64_t nanos(struct timespec time) { return time.tv_sec * SECOND + time.tv_nsec; }

static struct timespec timespec_of(int64_t time) { return (struct timespec){time / SECOND, time % SECOND}; }

static int64_t read_clock(clockid_t clock) {
    struct timespec time;
    real_clock_gettime(clock, &time);
    return nanos(time);
}

// The allocator reads the clock before any constructor runs.
static void set_up(void) {
    if (slow_from) return;
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    real_syscall = dlsym(RTLD_NEXT, "syscall");
    wall_ahead = read_clock(CLOCK_REALTIME) - read_clock(CLOCK_MONOTONIC);
    slow_from = mmap(NULL, sizeof *slow_from, PROT_READ, MAP_SHARED, open(getenv("SLOW_FROM_FILE"), O_RDONLY), 0);
    if (slow_from == MAP_FAILED) abort();
}

static int64_t slow_now(void) {
    int64_t now = read_clock(CLOCK_MONOTONIC), from = *slow_from;
    return now < from ? now : from + (now - from) / SLOWNESS;
}

// The real moment of a slow one.
static int64_t real_moment(int64_t at) {
    int64_t from = *slow_from;
    return at < from ? at : from + (at - from) * SLOWNESS;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    set_up();
    if (clock != CLOCK_MONOTONIC && clock != CLOCK_BOOTTIME && clock != CLOCK_REALTIME) {
        return real_clock_gettime(clock, time);
    }
    *time = timespec_of(slow_now() + (clock == CLOCK_REALTIME ? wall_ahead : 0));
    return 0;
}

int epoll_wait(int epoll, struct epoll_event *events, int count, int timeout_ms) {
    set_up();
    if (timeout_ms > 0 && timeout_ms < INT32_MAX / SLOWNESS && read_clock(CLOCK_MONOTONIC) >= *slow_from) {
        timeout_ms *= SLOWNESS;
    }
    return epoll_pwait(epoll, events, count, timeout_ms, NULL);
}

int clock_nanosleep(clockid_t, int flags, const struct timespec *time, struct timespec *) {
    set_up();
    struct timespec until = timespec_of(real_moment(nanos(*time) + (flags & TIMER_ABSTIME ? 0 : slow_now())));
    while (real_syscall(SYS_clock_nanosleep, CLOCK_MONOTONIC, TIMER_ABSTIME, &until, NULL) != 0) {}
    return 0;
}

// Rust's locks and parked threads wait on a futex until a moment of the monotonic clock.
long syscall(long number, ...) {
    set_up();
    long arguments[6];
    va_list list;
    va_start(list, number);
    for (int at = 0; at < 6; at++) arguments[at] = va_arg(list, long);
    va_end(list);
    struct timespec until;
    if (number == SYS_futex && (arguments[1] & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && arguments[3]) {
        until = timespec_of(real_moment(nanos(*(const struct timespec *)arguments[3])));
        arguments[3] = (long)&until;
    }
    return real_syscall(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}
