package dqlitepy

// #include <dqlitepy.h>
// extern void dqlitepyGoLog(void *data, int level, char *message);
import "C"

import (
	"fmt"
	"sync"
	"sync/atomic"
	"unsafe"
)

// LogLevel is the severity of a message.
type LogLevel int

// The levels have go-dqlite's numbers.
const (
	LogDebug LogLevel = C.DQLITEPY_LOG_DEBUG
	LogInfo  LogLevel = C.DQLITEPY_LOG_INFO
	LogWarn  LogLevel = C.DQLITEPY_LOG_WARN
	LogError LogLevel = C.DQLITEPY_LOG_ERROR
)

var levelNames = map[LogLevel]string{LogDebug: "DEBUG", LogInfo: "INFO", LogWarn: "WARN", LogError: "ERROR"}

// String returns "DEBUG", "INFO", "WARN" or "ERROR".
func (l LogLevel) String() string {
	if name, isKnown := levelNames[l]; isKnown {
		return name
	}
	return fmt.Sprintf("LogLevel(%d)", int(l))
}

var logger struct {
	registered sync.Once
	err        error
	write      atomic.Pointer[func(LogLevel, string)]
}

// SetLog gives the process's messages to write, one at a time, in place of the warnings on stderr. With nil they are discarded.
// A slow function delays nothing: the library drops messages, and says how many.
func SetLog(write func(level LogLevel, message string)) error {
	logger.write.Store(&write)
	logger.registered.Do(func() {
		logger.err = check(func() C.int { return C.dqlitepy_set_log_callback(C.dqlitepy_log_callback(C.dqlitepyGoLog), nil) })
	})
	return logger.err
}

//export dqlitepyGoLog
func dqlitepyGoLog(_ unsafe.Pointer, level C.int, message *C.char) {
	if write := *logger.write.Load(); write != nil {
		write(LogLevel(level), C.GoString(message))
	}
}
