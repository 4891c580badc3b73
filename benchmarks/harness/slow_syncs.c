// slow_syncs FILE COMMAND...: runs the command, and delays each of its syncs by the seconds in FILE.
// FILE has one double, which may change at any time. seccomp also catches the syncs of Go, which bypass the C library.
// Needs Linux 5.19.
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define HOLD(call) BPF_JUMP(BPF_JMP | BPF_JEQ, call, 0, 1), BPF_STMT(BPF_RET, SECCOMP_RET_USER_NOTIF)
enum { MAX_HELD = 256, CHECK_MS = 5 };

static void fail(const char *what) {
    perror(what);
    exit(2);
}

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

// Makes the syncs of this process and its children wait. Returns the descriptor that announces them.
static int hold_syncs(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),  // The number of the system call.
        HOLD(SYS_fsync), HOLD(SYS_fdatasync), HOLD(SYS_pwritev2),  // Ostraka's log writes with RWF_DSYNC.
        BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof rules / sizeof *rules, rules};
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    return syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &program);
}

// Lets each sync continue once it has waited for the present delay.
static void release_syncs(int listener, volatile double *delay) {
    struct { __u64 id; double since; } held[MAX_HELD];
    for (int count = 0;;) {
        struct pollfd next = {listener, count < MAX_HELD ? POLLIN : 0, 0};
        struct seccomp_notif call = {0};
        if (poll(&next, 1, count ? CHECK_MS : -1) > 0 && !ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call)) {
            held[count].id = call.id;
            held[count++].since = now();
        }
        for (int i = count - 1; i >= 0; i--) {
            if (now() >= held[i].since + *delay) {
                struct seccomp_notif_resp answer = {.id = held[i].id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
                ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &answer);
                held[i] = held[--count];
            }
        }
    }
}

int main(int count, char **arguments) {
    if (count < 3) return 2;
    double *delay = mmap(0, sizeof *delay, PROT_READ, MAP_SHARED, open(arguments[1], O_RDONLY | O_CLOEXEC), 0);
    if (delay == MAP_FAILED) fail(arguments[1]);
    int listener = hold_syncs();
    if (listener < 0) fail("seccomp");
    if (fork()) {  // The command keeps this process id, so that signals reach it.
        execvp(arguments[2], arguments + 2);
        fail(arguments[2]);
    }
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    release_syncs(listener, delay);
}
