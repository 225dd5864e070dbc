// This file follows the PRAGMA foreign_keys that tools such as GORM send through the pool. The OFF, the rebuild of a table and
// the ON may then reach three connections, and the library sees only one at a time.

package dqlitepy

import (
	"regexp"
	"strings"
	"sync/atomic"
)

var switchOfKeys = regexp.MustCompile(`(?i)^` + blank + `PRAGMA\b[^=(]*\bforeign_keys\b[^=(\s]?\s*[=(]`)

func setsForeignKeys(query string) bool {
	// This test saves splitting a long script.
	if !strings.Contains(strings.ToLower(query), "foreign_keys") {
		return false
	}
	for _, statement := range statementsOf(query) {
		if switchOfKeys.MatchString(statement) {
			return true
		}
	}
	return false
}

// poolKeys records the switches of foreign keys on all connections of a pool, apart from those of the setup.
type poolKeys struct {
	switches atomic.Int64
	// The values of switches after the latest ON and the latest OFF.
	onAt, offAt atomic.Int64
}

// noteForeignKeys records a PRAGMA foreign_keys that has run outside a transaction.
func (c *conn) noteForeignKeys() {
	keys := &c.connector.keys
	if at := keys.switches.Add(1); c.hasForeignKeysOff() {
		c.keysOffAt = at
		keys.offAt.Store(at)
	} else {
		c.keysOffAt = 0
		keys.onAt.Store(at)
	}
}

// hasMissedOn tells whether another connection has received the ON after this one's OFF.
func (c *conn) hasMissedOn() bool {
	return c.keysOffAt != 0 && c.keysOffAt < c.connector.keys.onAt.Load()
}

// keepRowsFor switches foreign keys off for a DROP that follows the pool's OFF, which would fail on a connection that has
// received an ON. After true, the caller must restore them.
func (c *conn) keepRowsFor(query string) bool {
	keys := &c.connector.keys
	if keys.offAt.Load() <= keys.onAt.Load() || kindOf(query) != kindDrop || !isSingle(query) {
		return false
	}
	c.useNoForeignKeys()
	return true
}
