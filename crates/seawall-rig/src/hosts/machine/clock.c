// A preloaded library that adds the seconds in OFFSET_FILE to the wall clock.
//
// libfaketime allocates memory when it reads a changed offset. PostgreSQL reads the clock in a signal handler, so that
// corrupts its heap. This library maps the file once, and all processes of a machine see a step at the same moment.
// It leaves waits alone: the services wait for a duration, or by the monotonic clock.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static int (*read_clock)(clockid_t, struct timespec *);
static const volatile int64_t *offset;

__attribute__((constructor)) static void load(void) {
    if (offset) {
        return;
    }
    read_clock = dlsym(RTLD_NEXT, "clock_gettime");

    int file = open(OFFSET_FILE, O_RDONLY | O_CLOEXEC);
    void *mapping = file < 0 ? MAP_FAILED : mmap(NULL, sizeof *offset, PROT_READ, MAP_SHARED, file, 0);
    if (mapping == MAP_FAILED) {
        perror(OFFSET_FILE);
        abort();
    }
    close(file);
    offset = mapping;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    // Another library's constructor may run first.
    load();
    int status = read_clock(clock, now);
    if (status == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        now->tv_sec += *offset;
    }
    return status;
}

int gettimeofday(struct timeval *result, void *zone) {
    struct timespec now;
    int status = clock_gettime(CLOCK_REALTIME, &now);
    TIMESPEC_TO_TIMEVAL(result, &now);
    if (zone) {
        *(struct timezone *)zone = (struct timezone){0};
    }
    return status;
}

time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (result) {
        *result = now.tv_sec;
    }
    return now.tv_sec;
}
