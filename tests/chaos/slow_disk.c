/* An LD_PRELOAD library that delays fsync and fdatasync.
 *
 * The delay in milliseconds is the length of the file that DISK_DELAY names. The length is read
 * again every 50 ms, so truncating the file also ends a delay that has begun. */

#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static void delay(void) {
    struct stat file;
    for (long ms = 0; !stat(getenv("DISK_DELAY"), &file) && ms < file.st_size; ms += 50) {
        usleep(50000);
    }
}

int fsync(int fd) {
    delay();
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    delay();
    return syscall(SYS_fdatasync, fd);
}
