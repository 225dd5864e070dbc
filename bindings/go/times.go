// This file converts the values of DATETIME, DATE and TIMESTAMP columns, as go-sqlite3 does.

package dqlitepy

import (
	"strings"
	"time"
)

const storedLayout = "2006-01-02 15:04:05.999999999-07:00"

// When Go parses, it accepts a fraction behind any seconds.
var layouts = [...]string{
	storedLayout,
	"2006-01-02T15:04:05-07:00",
	"2006-01-02 15:04:05",
	"2006-01-02T15:04:05",
	"2006-01-02 15:04",
	"2006-01-02T15:04",
	"2006-01-02",
}

// timeOfText returns a text that is no time unchanged. go-sqlite3 returns the zero time, which a program would store again.
func timeOfText(text string) any {
	if text == "" {
		return time.Time{}
	}
	for _, layout := range layouts {
		if parsed, err := time.ParseInLocation(layout, strings.TrimSuffix(text, "Z"), time.UTC); err == nil {
			return parsed
		}
	}
	return text
}

// timeOfNumber takes numbers beyond 10^12 for milliseconds since 1970, and others for seconds.
func timeOfNumber(number int64) time.Time {
	if number > 1e12 || number < -1e12 {
		return time.UnixMilli(number).UTC()
	}
	return time.Unix(number, 0).UTC()
}
