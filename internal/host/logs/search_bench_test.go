package logs

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// BenchmarkSearch searches 1 GiB of kept logs. It reports the time relative to that of `zstd -dc | grep` on the same
// files, which should be at most 2. It needs both programs.
func BenchmarkSearch(b *testing.B) {
	const totalBytes, instances = 1 << 30, 8
	f, random := newFixture(b, 0), rand.New(rand.NewPCG(1, 2))
	for i := range instances {
		p := f.start(instance(i, i, "v1"))
		for written := 0; written < totalBytes/instances; {
			var lines []string
			for end := written + int(f.WriterLimits().FileBytes); written < end; {
				lines = append(lines, requestLine(random))
				written += len("2030-01-02T03:04:05.000000000Z \n") + len(lines[len(lines)-1])
			}
			p.print(lines...)
			f.maintain()
		}
		p.exit("")
	}
	files, _ := filepath.Glob(f.path("*.zst"))
	for _, c := range []struct{ name, pattern, flags, posix string }{
		{"word", "timeout", "-E", "timeout"},
		{"any case", "(?i)timeout", "-Ei", "timeout"},
		{"alternatives", "timeout|refused", "-E", "timeout|refused"},
		{"expression", `"status":5[0-9]+,.*upstream`, "-E", `"status":5[0-9]+,.*upstream`},
	} {
		b.Run(c.name, func(b *testing.B) {
			b.SetBytes(totalBytes)
			var reference time.Duration
			for b.Loop() {
				found := len(f.read(grep(c.pattern)))
				b.StopTimer()
				cmd := exec.Command("sh", append([]string{"-c", `zstd -dcq "$@" | grep ` + c.flags + ` -e "$0"`, c.posix}, files...)...)
				cmd.Env = append(os.Environ(), "LC_ALL=C")
				start := time.Now()
				out, err := cmd.Output()
				reference += time.Since(start)
				if want := bytes.Count(out, []byte{'\n'}); err != nil || found != want {
					b.Fatalf("found %d lines, and grep %d: %v", found, want, err)
				}
				b.StartTimer()
			}
			b.ReportMetric(b.Elapsed().Seconds()/reference.Seconds(), "x-grep")
			b.ReportMetric(float64(f.usedBytes())/(1<<20), "MiB-on-disk")
		})
	}
}

// requestLine returns a line of a structured access log. One in 10,000 is an error.
func requestLine(random *rand.Rand) string {
	level, status, message := "info", 200, "request completed"
	if random.IntN(10_000) == 0 {
		level, status, message = "error", 504, "upstream timeout"
	}
	resource := []string{"orders", "users", "items", "carts"}[random.IntN(4)]
	return fmt.Sprintf(`{"level":%q,"method":"GET","path":"/api/%s/%d","status":%d,"duration_ms":%d,"trace":"%016x","msg":%q}`,
		level, resource, random.IntN(100_000), status, random.IntN(500), random.Uint64(), message)
}
