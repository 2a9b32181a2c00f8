package logs

import (
	"crypto/rand"
	"io/fs"
	"math"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const day = 24 * time.Hour

// noise returns a line that takes at least n bytes when it is compressed.
func noise(n int) string {
	var text strings.Builder
	for range n / 16 {
		text.WriteString(rand.Text())
	}
	return text.String()
}

func (f *fixture) usedBytes() (n int64) {
	must(f.t, filepath.WalkDir(f.cfg.Dir, func(_ string, e fs.DirEntry, err error) error {
		if info, _ := e.Info(); !e.IsDir() {
			n += info.Size()
		}
		return err
	}))
	return n
}

func TestTrim_DeletesExpiredOutputAndSaysSo(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		f.start(instance(0, 0, "v1")).print("first").exit("status 1")
		time.Sleep(time.Hour)
		f.start(instance(1, 0, "v1")).print("second").exit("")
		p := f.start(instance(2, 0, "v2"))
		time.Sleep(time.Hour)
		p.print("old")
		time.Sleep(6 * day)
		p.print("a").print("b")
		f.maintain()
		f.expect(history(), "first,# process exited: status 1,second,old,a,b")

		time.Sleep(day + time.Second)
		f.maintain()
		p.exit("")
		f.maintain()
		f.open(f.cfg)
		const gone = "# the output of this and earlier instances until 2000-01-01T01:00:00Z was deleted, because it was older than 7d"
		f.expect(history(), gone+",# output until 2000-01-01T02:00:00Z was deleted, because it was older than 7d,a,b")
		f.expect(workload.LogQuery{Service: "web", WorkloadUID: "uid", Revision: "v1"}, gone)
		recent := history()
		recent.Since = time.Now().Add(-3 * day)
		f.expect(recent, "a,b")

		time.Sleep(7*day + deletionsKeptFor)
		f.maintain()
		f.maintain()
		if n := f.usedBytes(); n > 0 {
			t.Errorf("%d bytes are left for good", n)
		}
	})
}

func TestTrim_FloodErasesOnlyItsOwnHistory(t *testing.T) {
	const limit = 1 << 20
	scenario(t, limit, func(t *testing.T, f *fixture) {
		f.start(instance(0, 0, "v1")).print("precious").exit("")
		inst := instance(1, 1, "flood")
		inst.Service = "flood"
		p := f.start(inst)
		for range 100 {
			time.Sleep(time.Second)
			p.print(noise(30 << 10))
			if f.maintain(); f.usedBytes() > limit {
				t.Fatalf("the logs take %d bytes", f.usedBytes())
			}
		}
		f.expect(history(), "precious")
		q := history()
		q.Service = "flood"
		if got := f.read(q); len(got) < 10 || !strings.HasSuffix(got[0], "because the host keeps at most 1 MiB of logs") {
			t.Errorf("the flood has %d lines, from %.100q", len(got), got[0])
		}
	})
}

func TestTrim_LimitsInstancesAndSparesFailures(t *testing.T) {
	scenario(t, 1<<20, func(t *testing.T, f *fixture) {
		f.start(instance(0, 0, "v1")).print("failure").exit("status 1")
		for i := range 3 * int(f.budget.logs) {
			time.Sleep(time.Second)
			f.start(instance(1+i, 0, "v"+strconv.Itoa(i))).print("success").exit("")
			f.maintain()
		}
		got := f.read(history())
		if got[0] != "failure" || !strings.HasSuffix(got[2], "at most 64 instances") || len(f.all()) > 80 {
			t.Errorf("%d logs are kept, which begin with %q", len(f.all()), got[:3])
		}
	})
}

func TestTrim_GivesWayOnAFullDisk(t *testing.T) {
	const limit = 4 << 20
	scenario(t, limit, func(t *testing.T, f *fixture) {
		p := f.start(instance(0, 0, "v1"))
		for range 60 {
			p.print(noise(30 << 10))
		}
		f.maintain()
		f.disk.free = 0
		f.maintain()
		before := f.usedBytes()
		p.exit("status 1")
		got := f.read(history())
		if before > limit/10 || f.usedBytes() > before+blockBytes { // noise does not shrink
			t.Errorf("the logs take %d bytes, and %d after the exit", before, f.usedBytes())
		}
		if len(got) < 5 || !strings.HasSuffix(got[0], "the host's disk was nearly full") {
			t.Errorf("lines = %.100q", got)
		}
	})
}

func TestBudget(t *testing.T) {
	for _, c := range []struct {
		disk     disk
		maxBytes int64
		want     budget
	}{
		{disk{bytes: 100 << 30}, 0, budget{10 << 30, 20_000, 256 << 20}},
		{disk{bytes: 100 << 30, inodes: 2000}, 1 << 30, budget{1 << 30, 100, 256 << 20}},
		{disk{bytes: 80 << 20}, 0, budget{8 << 20, 512, 32 << 20}},
		{disk{bytes: 80 << 20}, math.MaxInt64, budget{math.MaxInt64, 20_000, 32 << 20}},
		{disk{}, 0, budget{1 << 30, 20_000, 0}},
	} {
		if got := newBudget(c.disk, c.maxBytes); got != c.want {
			t.Errorf("newBudget(%+v, %d) = %+v, want %+v", c.disk, c.maxBytes, got, c.want)
		}
	}
}
