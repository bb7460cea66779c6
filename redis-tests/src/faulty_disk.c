// Makes the writes of one file fail, or its syncs slow. A process loads this library by LD_PRELOAD.
// The file that FAULTY_DISK names has the present fault: "PATH ERRNO DELAY_MS". It applies to PATH,
// and to PATH.new, which replaces it.

#define _GNU_SOURCE
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int fails(int descriptor, int is_sync) {
    struct stat status;
    const char *control = getenv("FAULTY_DISK");
    if (!control || fstat(descriptor, &status) != 0 || !S_ISREG(status.st_mode)) return 0;
    FILE *fault = fopen(control, "re");
    if (!fault) return 0;
    char faulty[1024], link[64], path[PATH_MAX] = "";
    int error, delay_ms;
    int fields = fscanf(fault, "%1023s %d %d", faulty, &error, &delay_ms);
    fclose(fault);
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    if (fields != 3 || readlink(link, path, sizeof path - 1) < 0) return 0;
    size_t length = strlen(faulty);
    if (strncmp(path, faulty, length) != 0 || (path[length] && strcmp(path + length, ".new") != 0)) return 0;
    if (is_sync) usleep(delay_ms * 1000);
    errno = error;
    return error != 0;
}

ssize_t write(int descriptor, const void *bytes, size_t count) {
    return fails(descriptor, 0) ? -1 : syscall(SYS_write, descriptor, bytes, count);
}

ssize_t pwrite64(int descriptor, const void *bytes, size_t count, off64_t at) {
    return fails(descriptor, 0) ? -1 : syscall(SYS_pwrite64, descriptor, bytes, count, at);
}

int fsync(int descriptor) {
    return fails(descriptor, 1) ? -1 : syscall(SYS_fsync, descriptor);
}

int fdatasync(int descriptor) {
    return fails(descriptor, 1) ? -1 : syscall(SYS_fdatasync, descriptor);
}
