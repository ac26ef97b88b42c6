/* A preloaded library that moves a process's wall clock and its time since boot.
 *
 * The file in SHIFTED_CLOCK has two 64-bit numbers of seconds: time that has passed, which both
 * clocks count, and an error of the wall clock alone. The machine's clocks stay as they are.
 * sem_timedwait is left alone, so a pause on it hangs, as it would once a real jump has ended.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

struct shift { int64_t passed_s, error_s; };
static const volatile struct shift none, *shift = &none;

__attribute__((constructor)) static void map_file(void) {
    int descriptor = open(getenv("SHIFTED_CLOCK"), O_RDONLY);
    shift = mmap(NULL, sizeof none, PROT_READ, MAP_SHARED, descriptor, 0);
    close(descriptor);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    static int (*next)(clockid_t, struct timespec *);
    if (!next) next = dlsym(RTLD_NEXT, "clock_gettime");
    int status = next(clock, now);
    if (clock == CLOCK_REALTIME) now->tv_sec += shift->passed_s + shift->error_s;
    if (clock == CLOCK_BOOTTIME) now->tv_sec += shift->passed_s;
    return status;
}

/* TLS libraries check certificates with this function. */
time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    return result ? (*result = now.tv_sec) : now.tv_sec;
}

/* RocksDB's timer takes its deadlines from this function. Unshifted, they would always be due. */
int gettimeofday(struct timeval *result, void *zone) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    *result = (struct timeval){now.tv_sec, now.tv_nsec / 1000};
    return 0;
}

/* The kernel needs deadlines in its own time. One on the monotonic clock is far below 10^9. */
static struct timespec unshifted(struct timespec deadline) {
    if (deadline.tv_sec > 1000000000) deadline.tv_sec -= shift->passed_s + shift->error_s;
    return deadline;
}

int pthread_cond_timedwait(pthread_cond_t *on, pthread_mutex_t *lock, const struct timespec *until) {
    static int (*next)(pthread_cond_t *, pthread_mutex_t *, const struct timespec *);
    if (!next) next = dlsym(RTLD_NEXT, "pthread_cond_timedwait");
    struct timespec deadline = unshifted(*until);
    return next(on, lock, &deadline);
}

long syscall(long number, ...) {
    static long (*next)(long, ...);
    if (!next) next = dlsym(RTLD_NEXT, "syscall");
    long words[6];
    va_list given;
    va_start(given, number);
    for (int i = 0; i < 6; i++) words[i] = va_arg(given, long);
    va_end(given);
    struct timespec deadline;
    if (number == SYS_futex && (words[1] & FUTEX_CLOCK_REALTIME) && words[3]) {
        deadline = unshifted(*(struct timespec *)words[3]);
        words[3] = (long)&deadline;
    }
    return next(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}
