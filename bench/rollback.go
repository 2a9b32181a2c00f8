package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// Targets of a rollback to a revision that is kept warm.
const (
	mostRollback     = 50 * time.Millisecond
	mostRollbackSync = 10 // times the p99 of an fsync
)

// benchRollback goes back and forth between two revisions that both run, by
// the API, and takes the time from the call until the last gateway has
// acknowledged, as control records it, and until the change has ended.
func benchRollback(ctx context.Context, b *bench) (*section, error) {
	f, err := b.fleet(ctx)
	if err != nil {
		return nil, err
	}
	defer f.end()
	n := 200
	if b.quick {
		n = 40
	}
	disk, err := newSyncer(f.data)
	if err != nil {
		return nil, err
	}
	defer disk.close()
	var took, ended []time.Duration
	for i := range n {
		if err := disk.sample(5); err != nil {
			return nil, err
		}
		acknowledged, end, err := f.rollback(ctx, fmt.Sprintf("bench-%05d", 1+i%2))
		if err != nil {
			return nil, err
		}
		took, ended = append(took, acknowledged), append(ended, end)
	}
	t := verdicts()
	sync := percentile(disk.took, 0.99)
	most := mostRollbackSync * sync
	t.judge(fmt.Sprintf("a rollback to a warm revision, two gateways, median of %d", n), millis(percentile(took, 0.5)), "≤ "+ms(mostRollback), percentile(took, 0.5) <= mostRollback)
	t.judge("the same, p99", millis(percentile(took, 0.99)), "≤ "+millis(most)+", ten times an fsync's", percentile(took, 0.99) <= most)
	t.add("until its last step has ended, median and p99", millis(percentile(ended, 0.5))+", "+millis(percentile(ended, 0.99)), "", "")
	d := table{head: []string{"fsync of 4 KiB in between, same disk", "of", "median", "p99"}}
	d.add("", fmt.Sprint(len(disk.took)), millis(percentile(disk.took, 0.5)), millis(sync))
	return &section{tables: []table{t, d}, notes: []string{
		"From the call of the API until control has both gateways' acknowledgements and the view follows, and until its last step has ended. Nobody follows the change meanwhile: the times are those of the steps, by the same clock. Each process is one of its own; the store is the embedded one.",
	}}, nil
}

// unwatched is how long a rollback is left alone before anybody asks how it
// went: who follows it takes a part of the two cores.
const unwatched = 50 * time.Millisecond

// rollback to a revision, which has to be warm. The times are from the call, by
// the record of the steps, which has the same clock.
func (f *fleet) rollback(ctx context.Context, to string) (acknowledged, ended time.Duration, err error) {
	type request struct {
		Service string `json:"service"`
		To      string `json:"to"`
	}
	var done struct {
		Generation int
		Warm       bool
	}
	began := time.Now()
	if err := f.call(ctx, "RollbackService", request{"bench", to}, &done); err != nil {
		return 0, 0, err
	}
	time.Sleep(unwatched)
	took, err := f.ends(ctx, done.Generation)
	if err == nil && (!done.Warm || took["publish"].IsZero() || took["record"].IsZero()) {
		err = fmt.Errorf("%s was not warm, or not all of its steps were told", to)
	}
	return took["publish"].Sub(began), took["record"].Sub(began), err
}

// ends watches a generation to its end, which has to be a good one, and returns
// when each step was done.
func (f *fleet) ends(ctx context.Context, generation int) (map[string]time.Time, error) {
	body, err := f.watch(ctx, generation)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	done := map[string]time.Time{} // :: step → when
	for {
		m, err := nextMessage(body)
		if err != nil {
			return nil, fmt.Errorf("cannot watch the deployment: %w", err)
		}
		for _, s := range m.Steps {
			if took, err := time.ParseDuration(s.Took); err == nil && s.State == "done" {
				done[s.Step] = s.Began.Add(took)
			}
		}
		switch {
		case m.Ended == nil:
		case m.Ended.Outcome != "" && m.Ended.Outcome != "done":
			return nil, errors.New("the change ended: " + m.Ended.Outcome)
		default:
			return done, nil
		}
	}
}

// syncer measures what the disk takes for the smallest thing that is durable.
type syncer struct {
	file *os.File
	took []time.Duration
}

func newSyncer(folder string) (*syncer, error) {
	file, err := os.Create(filepath.Join(folder, "fsync"))
	return &syncer{file: file}, err
}

func (s *syncer) sample(n int) error {
	block := make([]byte, 4<<10)
	for range n {
		began := time.Now()
		if _, err := s.file.Write(block); err != nil {
			return err
		}
		if err := s.file.Sync(); err != nil {
			return err
		}
		s.took = append(s.took, time.Since(began))
	}
	return nil
}

func (s *syncer) close() { s.file.Close() } // of no use to anyone any more

// percentile of what was measured, p from 0 to 1.
func percentile(all []time.Duration, p float64) time.Duration {
	s := slices.Sorted(slices.Values(all))
	return s[int(p*float64(len(s)-1))]
}

func millis(d time.Duration) string {
	return fmt.Sprintf("%.1f ms", float64(d)/float64(time.Millisecond))
}
