/* Lets a test watch the library's system calls, and make them fail. */
#ifndef DQLITEPY_TESTS_SYSTEM_CALLS_H
#define DQLITEPY_TESTS_SYSTEM_CALLS_H

/* The test defines this. It is called in the place of libc's syscall(), on any thread, with six arguments. */
long on_system_call(long number, const long *arguments);

/* Makes the system call. */
long real_system_call(long number, const long *arguments);

#endif
