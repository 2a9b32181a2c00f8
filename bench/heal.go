package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// The time allowed for repairing a corrupt route table: the wait for the controller's next reconcile
// pass, plus a budget for that pass and the gateways' acknowledgements.
const (
	reconcileInterval = 2 * time.Second
	reconcileBudget   = 500 * time.Millisecond
	maxRepairTime     = reconcileInterval + reconcileBudget
)

// corruption kills a gateway or the control plane and damages its copy of the route table.
type corruption struct {
	name  string
	apply func(context.Context, *routeRepairBench) error
}

// routeRepairBench is a running cluster whose route tables are corrupted to measure how fast it recovers.
type routeRepairBench struct {
	*fleet
	tables    [2]string // contents of the first gateway's route file at revisions 1 and 2
	routeFile string    // path of the first gateway's route file
}

// benchRouteRepair corrupts the route table on a gateway or in the store, and measures the time from restart
// to recovery.
func benchRouteRepair(ctx context.Context, b *bench) (*section, error) {
	f, err := b.startFleet(ctx)
	if err != nil {
		return nil, err
	}
	defer f.close()
	h := &routeRepairBench{fleet: f}
	if err := h.captureRouteTables(ctx); err != nil {
		return nil, err
	}
	t := newTargetTable()
	t.head = append(t.head, "misrouted responses")
	for _, d := range []corruption{
		{"gateway route table truncated", corruptFile(func(h *routeRepairBench) string { return h.tables[1][:len(h.tables[1])/2] })},
		{"gateway route table edited", corruptFile(func(h *routeRepairBench) string { return strings.ReplaceAll(h.tables[1], "bench-00002", "bench-00001") })},
		{"gateway route table stale", corruptFile(func(h *routeRepairBench) string { return h.tables[0] })},
		{"gateway route table deleted", corruptFile(func(*routeRepairBench) string { return "" })},
		{"stored routes edited", corruptStore(`UPDATE documents SET body = replace(body, 'bench-00002', 'bench-00001') WHERE kind = 'routes'`)},
		{"stored routes truncated", corruptStore(`UPDATE documents SET body = substr(body, 1, length(body)/2) WHERE kind = 'routes'`)},
		{"stored routes deleted", corruptStore(`DELETE FROM documents WHERE kind = 'routes'`)},
	} {
		var elapsed []float64
		wrong := 0
		for range b.runs {
			result, err := h.measureRepair(ctx, d)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", d.name, err)
			}
			elapsed = append(elapsed, float64(result.elapsed)/float64(time.Millisecond))
			wrong += result.misrouted
		}
		slowest := slices.Max(elapsed)
		t.addRow(d.name, formatMedianRange(elapsed, "%.0f ms"), "≤ "+formatMillis(maxRepairTime)+", one pass", formatMet(slowest <= millis(maxRepairTime)), fmt.Sprint(wrong))
	}
	return &section{tables: []table{t}, notes: []string{fmt.Sprintf(
		"A reconcile pass runs every %s and after each change, and is allowed %s. Each run kills the gateway or control plane, corrupts its route table and restarts it. Time is measured from the startup banner until both gateways serve the correct revision ten times in a row and the status agrees.", reconcileInterval, formatMillis(reconcileBudget))}}, nil
}

// captureRouteTables routes traffic to each of the two deployed revisions in turn, and saves the first gateway's
// route file each time. The corrupt files are later made from these copies.
func (b *routeRepairBench) captureRouteTables(ctx context.Context) error {
	b.routeFile = filepath.Join(b.data, "gateway", b.gateways[0].name, "routes")
	for i := range 2 {
		want := fmt.Sprintf("bench-%05d", i+1)
		if _, _, err := b.rollback(ctx, want); err != nil {
			return err
		}
		err := b.await(ctx, "the route table to be persisted", func() bool {
			text, err := os.ReadFile(b.routeFile)
			b.tables[i] = string(text)
			return err == nil && strings.Contains(b.tables[i], want)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// corruptFile returns a function that kills the first gateway and overwrites its route table file
// with the result of content. An empty result deletes the file.
func corruptFile(content func(*routeRepairBench) string) func(context.Context, *routeRepairBench) error {
	return func(_ context.Context, h *routeRepairBench) error {
		h.gateways[0].kill()
		if c := content(h); c != "" {
			return os.WriteFile(h.routeFile, []byte(c), 0o600)
		}
		return os.Remove(h.routeFile)
	}
}

// corruptStore returns a function that kills the control plane and runs the SQL on its store.
func corruptStore(statement string) func(context.Context, *routeRepairBench) error {
	return func(ctx context.Context, h *routeRepairBench) error {
		h.kill()
		stores, err := filepath.Glob(filepath.Join(h.data, "control", "*.db"))
		if err != nil || len(stores) != 1 {
			return errors.Join(err, fmt.Errorf("expected one store file, found %v", stores))
		}
		_, err = runCommand(ctx, h.data, "sqlite3", stores[0], statement+"; SELECT changes();")
		return err
	}
}

// repairResult describes one recovery from a corrupt route table.
type repairResult struct {
	elapsed   time.Duration // from the restart until routing is correct again
	misrouted int           // responses from the wrong revision, excluding errors
}

// measureRepair corrupts a route table, restarts the process that owns it, and times the repair.
func (b *routeRepairBench) measureRepair(ctx context.Context, d corruption) (repairResult, error) {
	if err := d.apply(ctx, b); err != nil {
		return repairResult{}, err
	}
	select {
	case <-b.done:
		if err := b.startControl(ctx); err != nil {
			return repairResult{}, err
		}
	default:
		if err := b.startGateway(ctx, b.gateways[0]); err != nil {
			return repairResult{}, err
		}
	}
	const want = "bench-00002"
	startedAt, found := time.Now(), repairResult{}
	for right := 0; right < 10; {
		switch b.servingRevision(ctx) {
		case want:
			right++
			continue
		case "":
		default:
			found.misrouted++
		}
		right = 0
		if time.Since(startedAt) > 30*time.Second {
			return found, errors.New("routes were not repaired within 30 s")
		}
	}
	err := b.await(ctx, "the status to show the correct revision", func() bool {
		ok, err := b.isServing(ctx, want)
		return ok && err == nil
	})
	found.elapsed = time.Since(startedAt)
	return found, err
}

// servingRevision returns the revision that the gateways route to. It returns "" if a request fails,
// and both names if they disagree.
func (b *routeRepairBench) servingRevision(ctx context.Context) string {
	first := ""
	for _, g := range b.gateways {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+g.address+"/", nil)
		if err != nil {
			return ""
		}
		req.Host = "bench.localhost"
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return ""
		}
		_, err = io.Copy(io.Discard, resp.Body)
		resp.Body.Close()
		if err != nil || resp.StatusCode != http.StatusOK {
			return ""
		}
		if first == "" {
			first = resp.Header.Get("Fairlead-Revision")
		} else if other := resp.Header.Get("Fairlead-Revision"); other != first {
			return "both " + first + " and " + other
		}
	}
	return first
}
