package logs

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestExport_OutlastsOutagesAndRestarts(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		got := texts{t: t, last: map[*Log]time.Time{}}
		var failure error
		// expect exports for a minute, as one host process.
		expect := func(want string) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			f.Export(ctx, func(_ context.Context, lines []Line) error {
				if slices.ContainsFunc(lines, func(l Line) bool { return string(l.Text) == "bad" }) {
					return ErrRejected
				} else if failure != nil {
					return failure
				}
				return got.add(lines, true)
			})
			if text := strings.Join(got.all, ","); text != want {
				t.Errorf("exported %q, want %q", text, want)
			}
			got.all = nil
			f.maintain()
			f.open(f.cfg)
		}
		inst := instance(0, 0, "v1")
		f.start(inst).print("a hunter2").print("b")
		expect("a [redacted],b")
		failure = errors.New("down")
		f.start(inst).print("c").print("d").exit("status 1")
		expect("")
		failure = nil
		expect("c,d,# process exited: status 1")
		expect("")

		f.start(instance(1, 0, "v1")).print("bad").exit("")
		expect("# some lines were not exported: the collector rejected them")

		f.start(instance(2, 0, "v1")).print("late").exit("")
		time.Sleep(8 * day)
		f.maintain()
		expect("# the output of this and earlier instances until 2000-01-01T00:05:00Z was deleted, because it was older than 7d")
	})
}

func TestExport_FloodDoesNotStarveOthers(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		f.start(instance(0, 0, "v1")).print(slices.Repeat([]string{"flood"}, 10*batchLines)...)
		f.start(instance(1, 1, "v1")).print("quiet")
		got := texts{t: t, last: map[*Log]time.Time{}}
		ctx, cancel := context.WithCancel(t.Context())
		var exporting sync.WaitGroup
		exporting.Go(func() { f.Export(ctx, func(_ context.Context, lines []Line) error { return got.add(lines, true) }) })
		synctest.Wait()
		cancel()
		exporting.Wait()
		if i := slices.Index(got.all, "quiet"); i != batchLines || len(got.all) != 10*batchLines+1 {
			t.Errorf("the quiet line is number %d of %d", i, len(got.all))
		}
	})
}
