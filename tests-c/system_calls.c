/* Replaces libc's syscall(), also for the library, because the program's symbols come first. */
#include "system_calls.h"

#include <dlfcn.h>
#include <stdarg.h>
#include <stddef.h>
#include <unistd.h>

enum { ARGUMENTS = 6 };

long real_system_call(long number, const long *arguments)
{
	static long (*_Atomic real)(long, ...);
	/* GCC would compile a call through the atomic variable itself as a plain read. */
	long (*found)(long, ...) = real;
	if (found == NULL) {
		*(void **)&found = dlsym(RTLD_NEXT, "syscall");
		real = found;
	}
	return found(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}

long syscall(long sysno, ...)
{
	long arguments[ARGUMENTS];
	va_list rest;
	va_start(rest, sysno);
	for (int i = 0; i < ARGUMENTS; i++) {
		arguments[i] = va_arg(rest, long);
	}
	va_end(rest);
	return on_system_call(sysno, arguments);
}
