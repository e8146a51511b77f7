// Delays the syncs of a process and shifts its wall clock, through LD_PRELOAD. machine.mjs sets the values.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// The contents of the file that MACHINE_FAULTS names.
static const volatile struct {
    double sync_seconds;
    double clock_offset_seconds;
} *faults;

static int (*read_clock)(clockid_t, struct timespec *);

__attribute__((constructor)) static void map_faults(void) {
    int file = open(getenv("MACHINE_FAULTS"), O_RDONLY);
    faults = mmap(NULL, sizeof *faults, PROT_READ, MAP_SHARED, file, 0);
    if (faults == MAP_FAILED) {
        perror("MACHINE_FAULTS");
        abort();
    }
    close(file);
    read_clock = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    // The allocator can read the clock before the constructor has run.
    if (!read_clock) return syscall(SYS_clock_gettime, clock, time);
    int result = read_clock(clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) time->tv_sec += (time_t)faults->clock_offset_seconds;
    return result;
}

// Sleeps in steps, so that an open sync ends together with the fault.
static int sync_late(long call, int file) {
    for (double waited = 0; waited < faults->sync_seconds; waited += 0.05) usleep(50000);
    return syscall(call, file);
}

int fsync(int file) { return sync_late(SYS_fsync, file); }

int fdatasync(int file) { return sync_late(SYS_fdatasync, file); }
