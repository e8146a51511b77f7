// Stops the real monotonic clock of a process, through LD_PRELOAD.
//
// h2 forgets a reset stream after a second of real time, and tonic has no setting for that. So a
// simulation that gets very little CPU time can write another history.

#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (clock != CLOCK_MONOTONIC) return syscall(SYS_clock_gettime, clock, time);
    *time = (struct timespec){.tv_sec = 100000};
    return 0;
}
