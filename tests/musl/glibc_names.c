/*
 * The names of glibc that Debian's archives of OpenSSL, zlib and zstd, and the wheel of sqlite-vec, need in the tests' Python.
 * The product cannot depend on them, because it is linked against musl alone.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define AS(type, signature, value) \
	type signature             \
	{                          \
		return value;      \
	}

AS(void *, __memcpy_chk(void *to, const void *from, size_t size), memcpy(to, from, size))
AS(void *, __memmove_chk(void *to, const void *from, size_t size), memmove(to, from, size))
AS(void *, __memset_chk(void *to, int byte, size_t size), memset(to, byte, size))
AS(char *, __strcat_chk(char *to, const char *from, size_t room), strncat(to, from, room - strlen(to) - 1))
AS(size_t, __fread_chk(void *to, size_t room, size_t size, size_t n, FILE *file), fread(to, size, n, file))
AS(long, __fdelt_chk(long fd), fd / 64)
AS(long, __isoc23_strtol(const char *text, char **end, int base), strtol(text, end, base))
AS(FILE *, fopen64(const char *path, const char *mode), fopen(path, mode))

/* Only features that Python does not use call these. */
AS(int, __fprintf_chk(void), -1)
AS(int, __vfprintf_chk(void), -1)
AS(int, __syslog_chk(void), -1)
AS(int, getcontext(void), -1)
AS(int, makecontext(void), -1)
AS(int, swapcontext(void), -1)
