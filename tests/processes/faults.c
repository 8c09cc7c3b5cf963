// A library for LD_PRELOAD that injects faults into a node, as files in its directory ask.
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// No sync completes while the file `hang` exists, and each one takes 1.1 s while `slow` exists.
// Nothing is really synced, so that a busy disk raises no alert of its own.
int fdatasync(int fd) {
    while (access("hang", F_OK) == 0) usleep(50000);
    if (access("slow", F_OK) == 0) usleep(1100000);
    return 0;
}

// The wall clock is ahead by SECONDS_AHEAD. Creating the file `panic` makes one reading of that
// clock fail, which Rust's standard library turns into a panic.
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock != CLOCK_REALTIME) return result;
    if (unlink("panic") == 0) {
        errno = EINVAL;
        return -1;
    }
    const char *ahead = getenv("SECONDS_AHEAD");
    if (ahead) time->tv_sec += atol(ahead);
    return result;
}
