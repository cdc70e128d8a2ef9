// Preloaded library that shows a process CPU_TOTAL CPUs and binds no thread.
// The CPUs have numbers that the kernel does not know, so they have no topology and no idle time.

#define _GNU_SOURCE
#include <sched.h>

int sched_getaffinity(pid_t thread, size_t size, cpu_set_t *set) {
    (void)thread;
    CPU_ZERO_S(size, set);
    for (int cpu = CPU_SETSIZE - CPU_TOTAL; cpu < CPU_SETSIZE; cpu++) {
        CPU_SET_S(cpu, size, set);
    }
    return 0;
}

int sched_setaffinity(pid_t thread, size_t size, const cpu_set_t *set) {
    (void)thread, (void)size, (void)set;
    return 0;
}
