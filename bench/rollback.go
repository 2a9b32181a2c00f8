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

// Latency targets for a rollback to a revision whose instances are still running.
const (
	maxRollback       = 50 * time.Millisecond
	maxRollbackFsyncs = 10 // limit on the rollback p99, as a multiple of the disk's fsync p99
)

// benchRollback alternates between two running revisions. It measures the time from the API call to
// the last gateway's acknowledgement, and to completion.
func benchRollback(ctx context.Context, b *bench) (*section, error) {
	f, err := b.startFleet(ctx)
	if err != nil {
		return nil, err
	}
	defer f.close()
	n := 200
	if b.quick {
		n = 40
	}
	disk, err := newFsyncSampler(f.data)
	if err != nil {
		return nil, err
	}
	defer disk.close()
	var elapsed, finished []time.Duration
	for i := range n {
		if err := disk.sample(5); err != nil {
			return nil, err
		}
		acknowledged, end, err := f.rollback(ctx, fmt.Sprintf("bench-%05d", 1+i%2))
		if err != nil {
			return nil, err
		}
		elapsed, finished = append(elapsed, acknowledged), append(finished, end)
	}
	t := newTargetTable()
	sync := percentile(disk.latencies, 0.99)
	limit := maxRollbackFsyncs * sync
	t.addResult(fmt.Sprintf("rollback to a warm revision, two gateways, median of %d", n), formatFractionalMillis(percentile(elapsed, 0.5)), "≤ "+formatMillis(maxRollback), percentile(elapsed, 0.5) <= maxRollback)
	t.addResult("rollback, p99", formatFractionalMillis(percentile(elapsed, 0.99)), "≤ "+formatFractionalMillis(limit)+" (10 × fsync p99)", percentile(elapsed, 0.99) <= limit)
	t.addRow("time to completion, median and p99", formatFractionalMillis(percentile(finished, 0.5))+", "+formatFractionalMillis(percentile(finished, 0.99)), "", "")
	d := table{head: []string{"interleaved 4 KiB fsync, same disk", "samples", "median", "p99"}}
	d.addRow("", fmt.Sprint(len(disk.latencies)), formatFractionalMillis(percentile(disk.latencies, 0.5)), formatFractionalMillis(sync))
	return &section{tables: []table{t, d}, notes: []string{
		"Measured from the API call until both gateways have acknowledged and the view is updated, and until the last step finishes. Times come from the recorded steps, with no watcher attached. Each role is a separate process, and the store is SQLite.",
	}}, nil
}

// watchDelay is the wait before reading a rollback's progress, so that reading does not slow it.
const watchDelay = 50 * time.Millisecond

// rollback rolls back to a revision that is still running. It returns the times from the API call
// until the gateways acknowledged the routes, and until the last step finished.
func (f *fleet) rollback(ctx context.Context, revision string) (acknowledged, finished time.Duration, err error) {
	type request struct {
		Service string `json:"service"`
		To      string `json:"to"`
	}
	var done struct {
		Generation int
		Warm       bool
	}
	startedAt := time.Now()
	if err := f.callAPI(ctx, "RollbackService", request{"bench", revision}, &done); err != nil {
		return 0, 0, err
	}
	time.Sleep(watchDelay)
	elapsed, err := f.stepFinishTimes(ctx, done.Generation)
	if err == nil && (!done.Warm || elapsed["publish"].IsZero() || elapsed["record"].IsZero()) {
		err = fmt.Errorf("%s was not warm, or step timings are missing", revision)
	}
	return elapsed["publish"].Sub(startedAt), elapsed["record"].Sub(startedAt), err
}

// stepFinishTimes waits for the given generation's rollout, and returns when each step finished.
func (f *fleet) stepFinishTimes(ctx context.Context, generation int) (map[string]time.Time, error) {
	body, err := f.watchDeploy(ctx, generation)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	done := map[string]time.Time{}
	for {
		m, err := readDeployProgress(body)
		if err != nil {
			return nil, fmt.Errorf("cannot watch the deployment: %w", err)
		}
		for _, s := range m.Steps {
			if elapsed, err := time.ParseDuration(s.Duration); err == nil && s.State == "done" {
				done[s.Step] = s.StartedAt.Add(elapsed)
			}
		}
		switch {
		case m.Result == nil:
		case m.Result.Outcome != "" && m.Result.Outcome != "done":
			return nil, errors.New("unexpected rollout outcome: " + m.Result.Outcome)
		default:
			return done, nil
		}
	}
}

// fsyncSampler measures the latency of a minimal durable write.
type fsyncSampler struct {
	file      *os.File
	latencies []time.Duration
}

func newFsyncSampler(dir string) (*fsyncSampler, error) {
	file, err := os.Create(filepath.Join(dir, "fsync"))
	return &fsyncSampler{file: file}, err
}

// sample records the latency of n writes of 4 KiB, each followed by fsync.
func (s *fsyncSampler) sample(n int) error {
	block := make([]byte, 4<<10)
	for range n {
		startedAt := time.Now()
		if _, err := s.file.Write(block); err != nil {
			return err
		}
		if err := s.file.Sync(); err != nil {
			return err
		}
		s.latencies = append(s.latencies, time.Since(startedAt))
	}
	return nil
}

func (s *fsyncSampler) close() { s.file.Close() } // the error is ignored, as the data is not needed

// percentile returns the p-quantile of durations, for p between 0 and 1.
func percentile(durations []time.Duration, p float64) time.Duration {
	s := slices.Sorted(slices.Values(durations))
	return s[int(p*float64(len(s)-1))]
}

func formatFractionalMillis(d time.Duration) string {
	return fmt.Sprintf("%.1f ms", float64(d)/float64(time.Millisecond))
}
