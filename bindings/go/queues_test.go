package dqlitepy

import (
	"context"
	"errors"
	"testing"
	"time"
)

func TestTheWaitForATurnEnds(t *testing.T) {
	full := newQueue("calls", 0)
	full.longestWait = time.Millisecond
	if err := full.enter(context.Background()); !errors.Is(err, ErrBusy) {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Millisecond)
	defer cancel()
	if err := full.enter(ctx); err != context.DeadlineExceeded {
		t.Fatal(err)
	}
}
