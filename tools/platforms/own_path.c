/* The demo and a rebuild start the running binary again, which they find through /proc/self/exe.
   Without a binfmt handler, the kernel can't start a binary for arm64. So this library makes that
   link name the script that runs the binary under qemu. `make platforms` preloads it, and it is no
   part of the programs. */

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* The script's shell is a binary for the host, and would warn that it can't load this library. */
__attribute__((constructor)) static void hide_from_children(void) {
    unsetenv("LD_PRELOAD");
}

ssize_t readlink(const char *path, char *buffer, size_t size) {
    const char *script = getenv("WRAPPER_SCRIPT");
    if (script == NULL || strcmp(path, "/proc/self/exe") != 0) {
        return readlinkat(AT_FDCWD, path, buffer, size);
    }

    size_t length = strnlen(script, size);
    memcpy(buffer, script, length);
    return length;
}
