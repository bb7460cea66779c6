// Makes the reads or writes of files fail, or their syncs slow. A process loads this library by LD_PRELOAD.
// The file that FAULTY_DISK names has the present fault: "PATH ERRNO DELAY_MS READ". It applies to PATH,
// to PATH with a suffix of digits or "new", and to all files in PATH if that ends with a slash.
// With a negative delay, syncs hang until the fault ends. If READ is not 0, only the read with that number
// fails, and then the fault ends. Each sync adds "SIZE PATH" to FAULTY_DISK.synced.

#define _GNU_SOURCE
#include <ctype.h>
#include <errno.h>
#include <limits.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#ifdef SYNC_DELAY_MS
// For benchmarks: all syncs are slow, and other calls cost nothing more.
int fsync(int descriptor) {
    usleep(SYNC_DELAY_MS * 1000);
    return syscall(SYS_fsync, descriptor);
}

int fdatasync(int descriptor) {
    usleep(SYNC_DELAY_MS * 1000);
    return syscall(SYS_fdatasync, descriptor);
}
#else
enum call { READ, WRITE, SYNC };

static atomic_int reads;

static int fails(int descriptor, enum call call) {
    struct stat status;
    const char *control = getenv("FAULTY_DISK");
    if (!control || fstat(descriptor, &status) != 0 || !S_ISREG(status.st_mode)) return 0;
    FILE *fault = fopen(control, "re");
    if (!fault) return 0;
    char faulty[1024], link[64], path[PATH_MAX] = "";
    int error, delay_ms, failing_read;
    int fields = fscanf(fault, "%1023s %d %d %d", faulty, &error, &delay_ms, &failing_read);
    fclose(fault);
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    if (fields != 4 || (call == READ) != (failing_read != 0) || readlink(link, path, sizeof path - 1) < 0) return 0;
    size_t length = strlen(faulty);
    if (strncmp(path, faulty, length) != 0) return 0;
    const char *suffix = faulty[length - 1] == '/' ? "" : path + length;
    if (*suffix && strcmp(suffix, ".new") != 0 && !(*suffix == '.' && isdigit(suffix[1]))) return 0;
    if (call == READ && (++reads != failing_read || truncate(control, 0) != 0)) return 0;
    if (call == SYNC && delay_ms > 0) usleep(delay_ms * 1000);
    while (call == SYNC && delay_ms < 0 && stat(control, &status) == 0 && status.st_size > 0) usleep(10000);
    errno = error;
    return error != 0;
}

ssize_t read(int descriptor, void *bytes, size_t count) {
    return fails(descriptor, READ) ? -1 : syscall(SYS_read, descriptor, bytes, count);
}

ssize_t pread64(int descriptor, void *bytes, size_t count, off64_t at) {
    return fails(descriptor, READ) ? -1 : syscall(SYS_pread64, descriptor, bytes, count, at);
}

ssize_t write(int descriptor, const void *bytes, size_t count) {
    return fails(descriptor, WRITE) ? -1 : syscall(SYS_write, descriptor, bytes, count);
}

ssize_t pwrite64(int descriptor, const void *bytes, size_t count, off64_t at) {
    return fails(descriptor, WRITE) ? -1 : syscall(SYS_pwrite64, descriptor, bytes, count, at);
}

static int sync_and_record(int descriptor, int call) {
    struct stat status;
    char link[64], path[PATH_MAX] = "", record[PATH_MAX];
    const char *control = getenv("FAULTY_DISK");
    if (fstat(descriptor, &status) != 0 || fails(descriptor, SYNC) || syscall(call, descriptor) != 0) return -1;
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    if (!control || readlink(link, path, sizeof path - 1) < 0) return 0;
    snprintf(record, sizeof record, "%s.synced", control);
    FILE *synced = fopen(record, "ae");
    if (!synced) return -1;
    fprintf(synced, "%lld %s\n", (long long)status.st_size, path);
    return fclose(synced);
}

int fsync(int descriptor) {
    return sync_and_record(descriptor, SYS_fsync);
}

int fdatasync(int descriptor) {
    return sync_and_record(descriptor, SYS_fdatasync);
}
#endif
