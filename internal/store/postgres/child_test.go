//go:build integration

package postgres

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/storetest"
)

// These environment variables configure a child: this test binary, run again as a store client.
const (
	childMode   = "FAIRLEAD_STORE_CHILD"
	childName   = "FAIRLEAD_STORE_NAME"
	childURL    = "FAIRLEAD_STORE_URL"
	childSchema = "FAIRLEAD_STORE_SCHEMA"
)

// runChild runs the child's workload and exits. It returns if this process is not a child.
func runChild() {
	mode := os.Getenv(childMode)
	if mode == "" {
		return
	}
	run := map[string]func(*Store) error{"write": writeAtRandom, "lead": contend}[mode]
	o := Options{URL: os.Getenv(childURL), Schema: os.Getenv(childSchema)}
	// Delay each transaction after it has allocated its sequence number.
	o.faults.beforeWrites = func() { time.Sleep(rand.N(3 * time.Millisecond)) }
	s, err := Open(context.Background(), o)
	if err == nil {
		err = errors.Join(run(s), s.Close())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "child:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

type child struct {
	*exec.Cmd
	stdin io.WriteCloser
	lines *bufio.Scanner
}

func startChild(t *testing.T, mode, name string, o Options) *child {
	t.Helper()
	c := &child{Cmd: exec.Command(os.Args[0])}
	c.Env = append(os.Environ(), childMode+"="+mode, childName+"="+name, childURL+"="+o.URL, childSchema+"="+o.Schema)
	c.Stderr = os.Stderr
	in, errIn := c.StdinPipe()
	out, errOut := c.StdoutPipe()
	if err := errors.Join(errIn, errOut); err != nil {
		t.Fatal(err)
	}
	c.stdin, c.lines = in, bufio.NewScanner(out)
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if c.ProcessState == nil {
			_ = c.Process.Kill()
			_ = c.Wait()
		}
	})
	return c
}

// acknowledged reads the child's output until it exits, and returns sequence numbers keyed by Apply
// ID.
func (c *child) acknowledged() map[string]uint64 {
	all := map[string]uint64{}
	for c.lines.Scan() {
		var id string
		var sequence uint64
		if n, _ := fmt.Sscanf(c.lines.Text(), "ack %s %d", &id, &sequence); n == 2 {
			all[id] = sequence
		}
	}
	return all
}

// untilStdinCloses returns a context that is canceled when stdin closes.
func untilStdinCloses() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		cancel()
	}()
	return ctx
}

// ackPrinter prints each successful Apply.
type ackPrinter struct {
	store.Store
	out *sync.Mutex
}

func (s ackPrinter) Apply(ctx context.Context, a store.Transaction) (store.Result, error) {
	r, err := s.Store.Apply(ctx, a)
	if err == nil {
		s.out.Lock()
		defer s.out.Unlock()
		fmt.Printf("ack %s %d\n", a.ID, r.Sequence)
	}
	return r, err
}

// writeAtRandom writes from 4 goroutines until stdin closes.
func writeAtRandom(s *Store) error {
	running := untilStdinCloses()
	t := ackPrinter{Store: s, out: &sync.Mutex{}}
	var all sync.WaitGroup
	errs := make([]error, 4)
	for i := range errs {
		all.Go(func() {
			r, n := rand.New(rand.NewPCG(rand.Uint64(), 0)), 0
			id := func() string { n++; return fmt.Sprintf("%s-%d-%d", os.Getenv(childName), i, n) }
			for running.Err() == nil && errs[i] == nil {
				errs[i] = storetest.WriteAtRandom(context.Background(), t, id, r, 1)
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

// contend increments a counter 100 times with compare-and-swap, retrying on conflicts.
func contend(s *Store) error {
	ctx, key := context.Background(), store.Key{Kind: "lease", Name: "leader"}
	t := ackPrinter{Store: s, out: &sync.Mutex{}}
	for won := 0; won < 100; {
		d, err := s.Get(ctx, key)
		if err != nil && !errors.Is(err, store.ErrNotFound) {
			return err
		}
		n := 0
		if d.Version != 0 {
			if _, err := fmt.Sscan(string(d.Body), &n); err != nil {
				return err
			}
		}
		a := store.Transaction{ID: fmt.Sprintf("%s-%d-%d", os.Getenv(childName), won, d.Version)}
		a.Writes = []store.Write{{Key: key, Expect: d.Version, Body: fmt.Append(nil, n+1)}}
		_, err = t.Apply(ctx, a)
		if err == nil {
			won++
		} else if store.AsConflict(err) == nil {
			return err
		}
	}
	return nil
}
