/* A wall clock that jumps: LD_PRELOAD this, and the file that WALL_CLOCK names says by how many seconds it is wrong. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real)
        real = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(clock, time);
    if (!result && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        char wrong[32] = {0};
        int file = open(getenv("WALL_CLOCK"), O_RDONLY);
        if (file >= 0) {
            if (read(file, wrong, sizeof wrong - 1) > 0)
                time->tv_sec += atol(wrong);
            close(file);
        }
    }
    return result;
}
