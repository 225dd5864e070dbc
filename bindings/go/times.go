// This file converts the values of DATETIME, DATE and TIMESTAMP columns, as go-sqlite3 does.

package dqlitepy

import (
	"bytes"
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
	"2006-01-02 15:04:05-07",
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
	// modernc.org/sqlite stores the result of Time.String, in which the zone's name and a monotonic time follow the offset.
	if parts := strings.SplitN(text, " ", 4); len(parts) == 4 {
		if parsed, err := time.ParseInLocation("2006-01-02 15:04:05 -0700", strings.Join(parts[:3], " "), time.UTC); err == nil {
			return parsed
		}
	}
	return text
}

// isLongTimeType matches types such as TIMESTAMP WITH TIME ZONE and DATETIME(3), whose values the node does not mark as times.
func isLongTimeType(declared []byte) bool {
	begins := func(start string) bool {
		return len(declared) > len(start) && bytes.EqualFold(declared[:len(start)], []byte(start))
	}
	return begins("TIMESTAMP") || begins("DATETIME")
}

// timeOfNumber takes numbers beyond 10^12 for milliseconds since 1970, and others for seconds.
func timeOfNumber(number int64) time.Time {
	if number > 1e12 || number < -1e12 {
		return time.UnixMilli(number).UTC()
	}
	return time.Unix(number, 0).UTC()
}
