// Package dqlitepy is a driver for database/sql that runs a member of a replicated SQLite cluster in this process.
//
//	db, err := sql.Open("dqlitepy", "file:app.db?dir=data&address=127.0.0.1:9001")
//
// The guide is docs/using/go.md.
package dqlitepy

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"strings"
	"sync"
)

func init() { sql.Register("dqlitepy", Driver{}) }

// Keeps a pool from starting the node again while Shutdown stops it, or afterwards.
var lifetime struct {
	sync.RWMutex
	shutdowns int
}

// Shutdown hands the leadership over and stops the process's nodes. Call it before the program ends, because Go runs
// no exit handlers. Databases that are open fail with ErrShutdown from then on. A later sql.Open starts its node again.
func Shutdown() error {
	lifetime.Lock()
	defer lifetime.Unlock()
	lifetime.shutdowns++
	return stopNodes()
}

// Driver is registered as "dqlitepy". Its names are the URIs and markers of docs/using/open.md.
type Driver struct {
	// The connector of the sql.DB that has returned this value, or nil.
	of *connector
}

// Open returns one connection.
func (Driver) Open(uri string) (driver.Conn, error) {
	once, err := newConnector(uri, nil)
	if err != nil {
		return nil, explainName(uri, err)
	}
	return &conn{connector: once, ownsConnector: true}, nil
}

// OpenConnector is NewConnector without statements.
func (Driver) OpenConnector(uri string) (driver.Connector, error) { return NewConnector(uri) }

type connector struct {
	uri       string
	setup     []string
	shutdowns int
	cluster   *usedCluster
	// An idle session that keeps a node on port 0 running while the pool has no connection. A lease's pool has none.
	anchor *session
	// The lease that fences all connections, or nil.
	lease *Lease
	keys  poolKeys
	queues
}

// NewConnector starts the node of uri without waiting for other hosts, and returns a connector for sql.OpenDB.
// Each new connection first runs the statements of setup, such as PRAGMAs. A node on port 0 stops when its last sql.DB is closed.
func NewConnector(uri string, setup ...string) (driver.Connector, error) {
	made, err := newConnector(uri, setup)
	if err != nil {
		return nil, explainName(uri, err)
	}
	return made, nil
}

// explainName replaces the error for a name that only go-sqlite3 accepts.
func explainName(uri string, err error) error {
	switch {
	case !errors.Is(err, ErrInvalid):
		return err
	case strings.Contains(uri, ":memory:") || strings.Contains(uri, "mode=memory"):
		return &Error{Code: ErrInvalid, Message: "a database needs a directory. What to do: in a test, " +
			"open file:test.db?dir=FOLDER&address=127.0.0.1:0 with a temporary folder"}
	case strings.Contains(uri, "?") && !strings.HasPrefix(uri, "file:"):
		return &Error{Code: ErrInvalid, Message: `a name with keys must begin with "file:"`}
	}
	return err
}

func newConnector(uri string, setup []string) (*connector, error) {
	uri, err := absolute(uri)
	if err != nil {
		return nil, err
	}
	lifetime.RLock()
	defer lifetime.RUnlock()
	anchor, err := openSession(uri, nil)
	if err != nil {
		return nil, err
	}
	return &connector{
		uri:       uri,
		setup:     append([]string(nil), setup...),
		shutdowns: lifetime.shutdowns,
		cluster:   new(usedCluster),
		anchor:    anchor,
		queues:    newQueues(),
	}, nil
}

func (c *connector) Driver() driver.Driver { return Driver{c} }

// Close is called by sql.DB.Close.
func (c *connector) Close() error {
	if c.anchor != nil {
		c.anchor.close()
	}
	return nil
}

func (c *connector) Connect(context.Context) (driver.Conn, error) { return &conn{connector: c}, nil }

// start returns a new session that has run the setup.
func (c *connector) start(ctx context.Context) (*session, error) {
	opened, err := c.open()
	if err != nil {
		return nil, err
	}
	if c.lease != nil {
		if err := c.lease.fence(opened); err != nil {
			opened.close()
			return nil, err
		}
	}
	for _, statement := range c.setup {
		request, err := appendEntry(nil, statement, nil)
		if err == nil {
			_, _, err = opened.sendAlone(ctx, actionExec, request)
		}
		if err != nil {
			opened.close()
			return nil, err
		}
	}
	opened.usePooledForeignKeys()
	opened.hasTemporarySetup = opened.hasTemporaryState()
	return opened, nil
}

func (c *connector) open() (*session, error) {
	lifetime.RLock()
	defer lifetime.RUnlock()
	if c.shutdowns != lifetime.shutdowns {
		return nil, &Error{Code: ErrShutdown, Message: "Shutdown was called after this database was opened"}
	}
	return openSession(c.uri, c.cluster)
}
