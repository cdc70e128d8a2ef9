// Preloaded library that adds the sizes of all calls of memcpy and memmove to the 64-bit counter in the file COPIED_BYTES_FILE.
// It does not see the small copies that the compiler inlines.

#include <err.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

// glibc's memmove under a name that this library does not replace.
void *checked_memmove(void *to, const void *from, size_t size, size_t capacity) __asm__("__memmove_chk");

static _Atomic uint64_t before_start, *copied_bytes = &before_start;

__attribute__((constructor)) static void map_counter(void) {
    const char *path = getenv("COPIED_BYTES_FILE");
    int file = open(path ? path : "", O_RDWR);
    void *counter = mmap(NULL, sizeof *copied_bytes, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (counter == MAP_FAILED) {
        err(1, "cannot map COPIED_BYTES_FILE");
    }
    close(file);
    copied_bytes = counter;
}

void *memmove(void *to, const void *from, size_t size) {
    *copied_bytes += size;
    return checked_memmove(to, from, size, size);
}

void *memcpy(void *to, const void *from, size_t size) __attribute__((alias("memmove")));
