// Preloaded library that lets tools/count-instructions stop the clock of a member under callgrind, and schedule its threads.
//
// A gate is a socket to that script. A thread sends a byte when it arrives, and continues when it receives one.
// The variables CONTROL_GATE, EVENTS_GATE and SYNC_GATE have the file descriptors.

#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <pthread.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <unistd.h>
#include <valgrind/callgrind.h>

static const long MILLISECOND = 1000 * 1000, SECOND = 1000 * MILLISECOND, DAY_SECONDS = 24 * 60 * 60;

static _Atomic bool is_stopped;
static _Atomic long now_ns;
static time_t tomorrow, wall_tomorrow;

// Returns the received byte. Exits if the script has exited.
static char pass(const char *gate) {
    CALLGRIND_TOGGLE_COLLECT;
    int socket = atoi(getenv(gate));
    char byte = 0;
    if (write(socket, &byte, 1) != 1 || read(socket, &byte, 1) != 1) {
        _exit(1);
    }
    CALLGRIND_TOGGLE_COLLECT;
    return byte;
}

// Other threads sleep until a time that they derive from this clock. A stopped clock is a day ahead, so they stay asleep.
int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!is_stopped || (clock != CLOCK_MONOTONIC && clock != CLOCK_MONOTONIC_COARSE)) {
        return syscall(SYS_clock_gettime, clock, time);
    }
    *time = (struct timespec){.tv_sec = tomorrow};
    return 0;
}

// The same for the background threads of jemalloc.
int gettimeofday(struct timeval *time, void *zone) {
    if (!is_stopped) {
        return syscall(SYS_gettimeofday, time, zone);
    }
    *time = (struct timeval){.tv_sec = wall_tomorrow};
    return 0;
}

// The server's own clock. Replaces *clock_gettime_via_syscall*, which rustix calls because valgrind has no vDSO.
int I_REPLACE_SONAME_FNNAME_ZZ(NONE, ZaclockZugettimeZuviaZusyscallZa)(clockid_t clock, struct timespec *time) {
    if (!is_stopped || clock != CLOCK_BOOTTIME) {
        return clock_gettime(clock, time);
    }
    long now = now_ns;
    *time = (struct timespec){now / SECOND, now % SECOND};
    return 0;
}

int epoll_wait(int epoll, struct epoll_event *events, int events_max, int timeout_ms) {
    if (is_stopped && timeout_ms != 0) {
        CALLGRIND_TOGGLE_COLLECT;
        poll(&(struct pollfd){.fd = epoll, .events = POLLIN}, 1, -1);
        CALLGRIND_TOGGLE_COLLECT;
        pass("EVENTS_GATE");
        timeout_ms = 0;
    }
    return epoll_pwait(epoll, events, events_max, timeout_ms, NULL);
}

int fdatasync(int file) {
    if (is_stopped) {
        pass("SYNC_GATE");
    }
    return syscall(SYS_fdatasync, file);
}

// The first pass stops the clock. After that, a zero writes and resets the counts, and any other byte advances the clock.
static void *control(void *unused) {
    pass("CONTROL_GATE");
    struct timespec now;
    clock_gettime(CLOCK_BOOTTIME, &now);
    now_ns = now.tv_sec * SECOND + now.tv_nsec;
    tomorrow = now.tv_sec + DAY_SECONDS;
    wall_tomorrow = time(NULL) + DAY_SECONDS;
    is_stopped = true;
    CALLGRIND_START_INSTRUMENTATION;
    for (;;) {
        char step_ms = pass("CONTROL_GATE");
        now_ns += step_ms * MILLISECOND;
        if (step_ms == 0) {
            CALLGRIND_DUMP_STATS;
        }
    }
    return unused;
}

// Makes prctl(PR_GET_AUXV) fail. It would give rustix the address of the vDSO, which valgrind has unmapped.
static void refuse_calls(void) {
    const unsigned get_auxv = 0x41555856;
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_prctl, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[0])),
        BPF_JUMP(BPF_JMP | BPF_JEQ, get_auxv, 0, 1),
        BPF_STMT(BPF_RET, SECCOMP_RET_ERRNO | EINVAL),
        BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program)) {
        err(1, "cannot install a seccomp filter");
    }
}

__attribute__((constructor)) static void start(void) {
    // Valgrind's launcher loads this library too.
    if (!RUNNING_ON_VALGRIND) {
        return;
    }
    refuse_calls();
    pthread_t thread;
    if (pthread_create(&thread, NULL, control, NULL)) {
        errx(1, "cannot start a thread");
    }
}
