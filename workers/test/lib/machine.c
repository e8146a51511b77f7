// Gives a process a slow or full disk, a wrong wall clock, more cores, and its own routes to other nodes, through LD_PRELOAD.
// machine.mjs sets the values.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// The contents of the file that MACHINE_FAULTS names.
static const volatile struct {
    double sync_seconds;
    double clock_offset_seconds;
    double is_disk_full;
    double skips_real_syncs;
    // The port 0 ends the list.
    struct {
        double port;
        double proxy_port;
    } routes[];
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

#ifdef CORES
// A node chooses the numbers of its threads and shards by this result.
int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *set) {
    CPU_ZERO_S(size, set);
    for (int core = 0; core < CORES; core++) CPU_SET_S(core, size, set);
    return 0;
}
#endif

// Sleeps in steps, so that an open sync ends together with the fault.
static int sync_late(long call, int file) {
    for (double waited = 0; waited < faults->sync_seconds; waited += 0.05) usleep(50000);
    return faults->skips_real_syncs ? 0 : syscall(call, file);
}

int fsync(int file) { return sync_late(SYS_fsync, file); }

int fdatasync(int file) { return sync_late(SYS_fdatasync, file); }

ssize_t write(int file, const void *bytes, size_t length) {
    struct stat status;
    if (faults && faults->is_disk_full && fstat(file, &status) == 0 && S_ISREG(status.st_mode)) {
        errno = ENOSPC;
        return -1;
    }
    return syscall(SYS_write, file, bytes, length);
}

// All nodes dial the same address of a peer. This gives each direction between two nodes a proxy of its own.
int connect(int socket, const struct sockaddr *address, socklen_t length) {
    if (address->sa_family != AF_INET) return syscall(SYS_connect, socket, address, length);
    struct sockaddr_in target = *(const struct sockaddr_in *)address;
    int port = ntohs(target.sin_port);
    for (int at = 0; faults->routes[at].port; at++) {
        if (faults->routes[at].port == port) target.sin_port = htons(faults->routes[at].proxy_port);
    }
    return syscall(SYS_connect, socket, &target, sizeof target);
}
