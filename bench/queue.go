package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

const (
	// tasksInFlight is the number of workers in River's own benchmark. Fairlead's hold as many leases.
	tasksInFlight = 2000
	queueBatch    = 100
	queueTimeout  = 5 * time.Minute
	minQueueRatio = 0.5
)

// benchQueue measures how fast a backlog of no-op tasks is worked off. Publishing is not timed.
func benchQueue(ctx context.Context, b *bench) (*section, error) {
	tasks := int(50_000 * b.sampleDuration.Seconds())
	worker, err := b.build(ctx, ".", "./queueworker", "-tags=netgo")
	if err != nil {
		return nil, err
	}
	server, err := postgrestest.New()
	if err != nil {
		return nil, err
	}
	defer server.Remove() // best effort
	admin, err := pgxpool.New(ctx, server.URL)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	// onNewDatabase keeps one measurement's vacuuming and checkpoints out of the next.
	onNewDatabase := func(measure func(url string) (float64, error)) (float64, error) {
		if _, err := admin.Exec(ctx, "CREATE DATABASE bench"); err != nil {
			return 0, err
		}
		rate, err := measure(strings.Replace(server.URL, "/postgres?", "/bench?", 1))
		_, dropErr := admin.Exec(ctx, "DROP DATABASE bench WITH (FORCE)")
		return rate, cmp.Or(err, dropErr)
	}
	var peer, postgres, sqlite []float64
	for range b.runs {
		r, riverErr := onNewDatabase(func(url string) (float64, error) { return riverRate(ctx, url, tasks) })
		p, postgresErr := onNewDatabase(func(url string) (float64, error) {
			return b.queueRate(ctx, worker, tasks, "--store", url)
		})
		s, err := b.queueRate(ctx, worker, tasks)
		if err := cmp.Or(riverErr, postgresErr, err); err != nil {
			return nil, err
		}
		peer, postgres, sqlite = append(peer, r), append(postgres, p), append(sqlite, s)
	}
	rates := table{labels: 2, head: []string{"queue", "store", "tasks per second"}}
	rates.addRow("River", "PostgreSQL", formatMedianRange(peer, "%.0f"))
	rates.addRow("Fairlead", "PostgreSQL", formatMedianRange(postgres, "%.0f"))
	rates.addRow("Fairlead", "SQLite", formatMedianRange(sqlite, "%.0f"))
	target, ratio := newTargetTable(), ratios(postgres, peer)
	target.addResult("Fairlead's rate over River's, on PostgreSQL", formatMedianRange(ratio, "%.2f"), fmt.Sprintf("≥ %.1f", minQueueRatio), median(ratio) >= minQueueRatio)
	return &section{tables: []table{rates, target}, notes: []string{fmt.Sprintf(
		"Each run works off %d published tasks with up to %d in flight, and ends when the last result is committed. "+
			"River has the settings of its own benchmark, and keeps a row for each completed job. "+
			"Fairlead's worker is a separate process that calls its host's HTTP API with %d tasks per request.", tasks, tasksInFlight, queueBatch)}}, nil
}

func (b *bench) queueRate(ctx context.Context, worker string, tasks int, flags ...string) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, queueTimeout)
	defer cancel()
	c, err := b.startCluster(ctx, flags...)
	if err != nil {
		return 0, err
	}
	defer c.close()
	var payloads strings.Builder
	for i := range tasks {
		fmt.Fprintf(&payloads, `{"num":%d}`+"\n", i)
	}
	input, gate := filepath.Join(c.data, "tasks.jsonl"), filepath.Join(c.data, "start")
	if err := os.WriteFile(input, []byte(payloads.String()), 0o600); err != nil {
		return 0, err
	}
	for _, args := range [][]string{
		{"set", "queue/bench", "maxTasks=" + strconv.Itoa(tasks)},
		{"queue", "publish", "bench", "--file", input},
		{"deploy", "bench", "--pool", "--queue", "bench", "--", worker, "-gate", gate, "-batch", strconv.Itoa(queueBatch), "-loops", strconv.Itoa(tasksInFlight / queueBatch)},
	} {
		if _, err := c.runCLI(ctx, args...); err != nil {
			return 0, err
		}
	}
	api := fairleadv1connect.NewResourceServiceClient(c.apiClient(), "http://fairlead")
	start := time.Now()
	err = os.WriteFile(gate, nil, 0o600)
	for ; err == nil; err = sleep(ctx, 10*time.Millisecond) {
		resp, err := api.GetResource(ctx, &fairleadv1.GetResourceRequest{Kind: "Queue", Name: "bench"})
		if err != nil || resp.GetResource().GetQueueStatus().GetCompleted() == int64(tasks) {
			return float64(tasks) / time.Since(start).Seconds(), err
		}
	}
	return 0, err
}

type noopArgs struct {
	Num int `json:"num"`
}

func (noopArgs) Kind() string { return "noop" }

func riverRate(ctx context.Context, url string, tasks int) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, queueTimeout)
	defer cancel()
	pool, err := pgxpool.New(ctx, url+"&pool_max_conns=50")
	if err != nil {
		return 0, err
	}
	defer pool.Close()
	driver, logger := riverpgxv5.New(pool), slog.New(slog.DiscardHandler)
	migrator, err := rivermigrate.New(driver, &rivermigrate.Config{Logger: logger})
	if err != nil {
		return 0, err
	}
	if _, err := migrator.Migrate(ctx, rivermigrate.DirectionUp, nil); err != nil {
		return 0, err
	}
	workers := river.NewWorkers()
	river.AddWorker(workers, river.WorkFunc(func(context.Context, *river.Job[noopArgs]) error { return nil }))
	client, err := river.NewClient(driver, &river.Config{
		FetchCooldown: 2 * time.Millisecond, FetchPollInterval: 20 * time.Millisecond, Logger: logger, Workers: workers,
		Queues: map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: tasksInFlight}},
	})
	if err != nil {
		return 0, err
	}
	jobs := make([]river.InsertManyParams, tasks)
	for i := range jobs {
		jobs[i].Args = noopArgs{Num: i}
	}
	if _, err := client.InsertManyFast(ctx, jobs); err != nil {
		return 0, err
	}
	// Without statistics, PostgreSQL may choose a slow plan for River's queries.
	if _, err := pool.Exec(ctx, "VACUUM ANALYZE river_job"); err != nil {
		return 0, err
	}
	completed, unsubscribe := client.SubscribeConfig(&river.SubscribeConfig{ChanSize: tasks, Kinds: []river.EventKind{river.EventKindJobCompleted}})
	defer unsubscribe()
	if err := client.Start(ctx); err != nil {
		return 0, err
	}
	start := time.Now()
	for n := 0; n < tasks && ctx.Err() == nil; n++ {
		select {
		case <-completed:
		case <-ctx.Done():
		}
	}
	rate := float64(tasks) / time.Since(start).Seconds()
	return rate, cmp.Or(ctx.Err(), client.Stop(context.WithoutCancel(ctx)))
}
