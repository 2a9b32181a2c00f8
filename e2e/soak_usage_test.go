//go:build slow

package e2e

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// usage is a snapshot of resource usage, keyed by metric name. Memory is in KiB.
type usage map[string]float64

// bounds gives the growth allowed on top of 25%, by metric name suffix. The heap is measured after a
// garbage collection. Anonymous memory also includes garbage, up to four times the heap, and pages
// not yet returned to the kernel.
var bounds = []struct {
	metric string
	slack  float64
}{
	{"heap", 3 << 10},
	{"anonymous memory", 40 << 10},
	{"open files", 12},
	{"goroutines", 24},
	{"files", 40},
	{"dir control KiB on disk", 160 << 10}, // the store's log retains 64 MiB of bodies, which take about twice that on disk
	{"KiB on disk", 4 << 10},
}

func slackOf(metric string) float64 {
	for _, b := range bounds {
		if strings.HasSuffix(" "+metric, " "+b.metric) {
			return b.slack
		}
	}
	return 0
}

// excessGrowth describes each metric that grew beyond its bound.
func excessGrowth(when string, from, to usage) []string {
	var out []string
	for _, metric := range slices.Sorted(maps.Keys(to)) {
		if limit := from[metric]*1.25 + slackOf(metric); to[metric] > limit {
			out = append(out, fmt.Sprintf("%s has grown %s: from %.0f to %.0f (limit %.0f)", metric, when, from[metric], to[metric], limit))
		}
	}
	return out
}

// acrossRestarts returns the metrics that are comparable across restarts. It omits anonymous memory,
// which depends on process age.
func (l usage) acrossRestarts() usage {
	out := maps.Clone(l)
	maps.DeleteFunc(out, func(metric string, _ float64) bool { return strings.HasSuffix(metric, " anonymous memory") })
	return out
}

func growthTable(early, quiet, last usage) string {
	var b strings.Builder
	b.WriteString("| metric | after the warm-up | after the last kill | at the end |\n| --- | --- | --- | --- |\n")
	for _, metric := range slices.Sorted(maps.Keys(last)) {
		fmt.Fprintf(&b, "| %s | %.0f | %.0f | %.0f |\n", metric, early[metric], quiet[metric], last[metric])
	}
	return b.String()
}

// addProcess records a process's usage, after forcing a garbage collection through pprof.
func (l usage) addProcess(name string, pid int, ops string) error {
	// The text profile ends with the heap's size just after the collection.
	// The metric go_memstats_heap_alloc_bytes would add the garbage from writing the profile.
	for range 2 { // the contents of a sync.Pool survive one collection
		profile, err := fetch("http://" + ops + "/debug/pprof/heap?gc=1&debug=1")
		if err != nil {
			return err
		}
		var size float64
		_, rest, _ := strings.Cut(profile, "# HeapAlloc = ")
		if _, err := fmt.Sscan(rest, &size); err != nil {
			return fmt.Errorf("cannot read the heap size of %s: %w", name, err)
		}
		l[name+" heap"] = size / 1024
	}
	text, err := fetch("http://" + ops + "/metrics")
	if err != nil {
		return err
	}
	for line := range strings.Lines(text) {
		metric, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		n, _ := strconv.ParseFloat(value, 64) // comment lines have no value
		switch metric {
		case "go_goroutines":
			l[name+" goroutines"] = n
		case "process_open_fds":
			l[name+" open files"] = n
		}
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return err
	}
	_, rest, _ := strings.Cut(string(status), "RssAnon:")
	l[name+" anonymous memory"], err = strconv.ParseFloat(strings.Fields(rest)[0], 64)
	return err
}

func fetch(url string) (string, error) {
	resp, err := http.Get(url)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s returned %s", url, resp.Status)
	}
	return string(body), err
}

// addDir records file counts and sizes per top-level subdirectory, skipping except.
func (l usage) addDir(dir string, except string) error {
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) || path == filepath.Clean(except) {
			if d != nil && d.IsDir() {
				return fs.SkipDir
			}
			return nil // removed during the walk
		}
		if err != nil || d.IsDir() {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return nil // as above
		}
		top, _, below := strings.Cut(strings.TrimPrefix(path, dir+"/"), "/")
		if !below {
			top = "."
		}
		// Evidence and the health history add files as time passes, and keep them for days or years.
		if !strings.Contains(path, "/+evidence/") && !strings.Contains(path, "/+history/") {
			l["dir "+top+" files"]++
		}
		l["dir "+top+" KiB on disk"] += float64(info.Size()) / 1024
		return nil
	})
}

func TestUsage_DetectsGrowth(t *testing.T) {
	from := usage{"gw1 heap": 8 << 10, "gw1 open files": 20, "dir control files": 5}
	for name, c := range map[string]struct {
		to   usage
		want string
	}{
		"within bounds": {usage{"gw1 heap": 10 << 10, "gw1 open files": 22, "dir control files": 5}, ""},
		"shrinking":     {usage{"gw1 heap": 1}, ""},
		"memory":        {usage{"gw1 heap": 14 << 10}, "gw1 heap"},
		"open files":    {usage{"gw1 open files": 60}, "gw1 open files"},
		"new directory": {usage{"dir slots files": 100}, "dir slots files"},
	} {
		got := excessGrowth("here", from, c.to)
		if (c.want == "") != (len(got) == 0) || len(got) > 0 && !strings.HasPrefix(got[0], c.want+" has grown here") {
			t.Errorf("%s: %q", name, got)
		}
	}
}
