// A library for LD_PRELOAD that injects faults into a node.
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// No sync completes while the file `hang` exists in the working directory.
int fdatasync(int fd) {
    while (access("hang", F_OK) == 0) usleep(50000);
    return syscall(SYS_fdatasync, fd);
}

// The wall clock is ahead by SECONDS_AHEAD.
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    const char *ahead = clock == CLOCK_REALTIME ? getenv("SECONDS_AHEAD") : NULL;
    if (ahead) time->tv_sec += atol(ahead);
    return result;
}
