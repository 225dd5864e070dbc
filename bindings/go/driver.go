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
type Driver struct{}

// Open returns one connection.
func (Driver) Open(uri string) (driver.Conn, error) {
	once, err := NewConnector(uri)
	if err != nil {
		return nil, err
	}
	return once.Connect(context.Background())
}

// OpenConnector is NewConnector without statements.
func (Driver) OpenConnector(uri string) (driver.Connector, error) { return NewConnector(uri) }

type connector struct {
	uri       string
	setup     []string
	shutdowns int
	cluster   *usedCluster
	queues
}

// NewConnector starts the node of uri without waiting for other hosts, and returns a connector for sql.OpenDB.
// Each new connection first runs the statements of setup, such as PRAGMAs.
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
	first, err := openSession(uri, nil)
	if err != nil {
		return nil, err
	}
	first.close()
	return &connector{uri, append([]string(nil), setup...), lifetime.shutdowns, new(usedCluster), newQueues()}, nil
}

func (*connector) Driver() driver.Driver { return Driver{} }

func (c *connector) Connect(context.Context) (driver.Conn, error) { return &conn{connector: c}, nil }

// start returns a new session that has run the setup.
func (c *connector) start(ctx context.Context) (*session, error) {
	opened, err := c.open()
	if err != nil {
		return nil, err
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
