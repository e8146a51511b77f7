// A library for LD_PRELOAD that slows the monotonic clock of a process, and the waits of Node.js and Rust.
// The variable SLOW_CLOCK names a file with a `struct pace`, which slow_clock.py writes once, while the process runs.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>

#define SECOND 1000000000L
// A deadline beyond this second belongs to the wall clock, which keeps its pace.
#define FIRST_WALL_SECOND 1000000000L
// Callers wait again if a timeout ends early. The limit keeps the product within an `int`.
#define MAX_WAIT_MS 60000

// The function of the C library that this file hides.
#define HIDDEN(name)                                  \
    ({                                                \
        static __typeof__(name) *hidden;              \
        if (!hidden) hidden = dlsym(RTLD_NEXT, #name); \
        hidden;                                       \
    })

struct pace {
    // The real time in ns from which the clock is slow.
    int64_t since;
    double factor;
};

// An allocator can read the clock before the constructor has run.
static const struct pace NORMAL = {INT64_MAX, 1};
static const volatile struct pace *pace = &NORMAL;

__attribute__((constructor)) static void map_pace(void) {
    const char *path = getenv("SLOW_CLOCK");
    void *mapped = mmap(NULL, sizeof NORMAL, PROT_READ, MAP_SHARED, open(path ? path : "", O_RDONLY | O_CLOEXEC), 0);
    if (mapped == MAP_FAILED) {
        perror("SLOW_CLOCK");
        exit(1);
    }
    pace = mapped;
}

// Multiplies the part of `time` that lies after `since`.
static void stretch(struct timespec *time, double factor) {
    int64_t since = pace->since, nanos = time->tv_sec * SECOND + time->tv_nsec;
    if (nanos <= since) return;
    nanos = since + (int64_t)((nanos - since) * factor);
    *time = (struct timespec){nanos / SECOND, nanos % SECOND};
}

static struct timespec real_deadline(struct timespec deadline) {
    if (deadline.tv_sec < FIRST_WALL_SECOND) stretch(&deadline, pace->factor);
    return deadline;
}

static int real_timeout(int millis) {
    return millis <= 0 ? millis : (millis < MAX_WAIT_MS ? millis : MAX_WAIT_MS) * pace->factor;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = HIDDEN(clock_gettime)(clock, time);
    if (result == 0 && (clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE || clock == CLOCK_BOOTTIME)) {
        stretch(time, 1 / pace->factor);
    }
    return result;
}

int epoll_wait(int poll, struct epoll_event *events, int count, int millis) {
    return HIDDEN(epoll_wait)(poll, events, count, real_timeout(millis));
}

int epoll_pwait(int poll, struct epoll_event *events, int count, int millis, const sigset_t *signals) {
    return HIDDEN(epoll_pwait)(poll, events, count, real_timeout(millis), signals);
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    struct timespec real = real_deadline(*deadline);
    return HIDDEN(pthread_cond_timedwait)(condition, mutex, &real);
}

// Rust waits for a futex with this function, which <unistd.h> declares with a variable number of arguments.
long syscall(long number, long first, long operation, long third, long deadline, long fifth, long sixth) {
    struct timespec real;
    if (number == SYS_futex && (operation & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && deadline) {
        real = real_deadline(*(struct timespec *)deadline);
        deadline = (long)&real;
    }
    return HIDDEN(syscall)(number, first, operation, third, deadline, fifth, sixth);
}
