package faultrun

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

// register is one client's access to a versioned value that several clients share.
type register interface {
	read(ctx context.Context) (versioned, error)
	// write stores value if the register is still at the given version.
	write(ctx context.Context, version uint64, value string) outcome
}

type versioned struct {
	value   string
	version uint64
}

// operationTimeout is shorter than most faults, so that they leave writes indeterminate.
const operationTimeout = 2 * time.Second

// recorder runs concurrent clients of one register and records their history.
type recorder struct {
	name    string
	clients []register
	// period is the time between a client's operations. All clients act at the same instants, which
	// makes their operations overlap at a low rate.
	period time.Duration
	seed   uint64

	start   time.Time
	history history
}

// run records operations until ctx is done.
func (r *recorder) run(ctx context.Context) {
	r.start = time.Now()
	histories := make([]history, len(r.clients))
	var running sync.WaitGroup
	for i := range r.clients {
		running.Go(func() { histories[i] = r.runClient(ctx, i) })
	}
	running.Wait()
	r.history = slices.Concat(histories...)
}

func (r *recorder) runClient(ctx context.Context, client int) (h history) {
	random := rand.New(rand.NewPCG(r.seed, uint64(client)))
	var known versioned // zero unless the client's last operation was a read
	for retry.Sleep(ctx, r.period-time.Since(r.start)%r.period) {
		if known.version != 0 && random.IntN(4) > 0 {
			h = append(h, r.write(ctx, client, known, fmt.Sprintf("%d.%d", client, len(h))))
			known = versioned{}
		} else if o, got, err := r.read(ctx, client); err == nil {
			h, known = append(h, o), got
		}
	}
	return h
}

func (r *recorder) read(ctx context.Context, client int) (operation, versioned, error) {
	ctx, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	start := time.Since(r.start)
	got, err := r.clients[client].read(ctx)
	return operation{client: client, value: got.value, start: start, end: time.Since(r.start)}, got, err
}

func (r *recorder) write(ctx context.Context, client int, known versioned, value string) operation {
	ctx, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	o := operation{client: client, write: true, expected: known.value, value: value, start: time.Since(r.start)}
	o.outcome = r.clients[client].write(ctx, known.version, value)
	o.end = time.Since(r.start)
	return o
}

// finish checks that every client can write again, and ends the history with a read. Call it after
// run has returned.
func (r *recorder) finish(ctx context.Context) error {
	for client := range r.clients {
		for written := false; !written; {
			known, err := r.readWithRetry(ctx, client)
			if err != nil {
				return err
			}
			o := r.write(ctx, client, known, fmt.Sprintf("final.%d", len(r.history)))
			r.history, written = append(r.history, o), o.outcome == succeeded
			if !written && !retry.Sleep(ctx, r.period) {
				return fmt.Errorf("cannot write %s through client %d: the last write was %s", r.name, client, o.outcome)
			}
		}
	}
	_, err := r.readWithRetry(ctx, 0)
	return err
}

func (r *recorder) readWithRetry(ctx context.Context, client int) (versioned, error) {
	for {
		o, got, err := r.read(ctx, client)
		if err == nil {
			r.history = append(r.history, o)
			return got, nil
		}
		if !retry.Sleep(ctx, r.period) {
			return versioned{}, fmt.Errorf("cannot read %s through client %d: %w", r.name, client, err)
		}
	}
}
