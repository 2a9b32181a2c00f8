//go:build slow

package e2e

import (
	"bytes"
	"fmt"
	"math"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
)

// TestConsole_RequestsInChromium also logs how long a week's charts take to appear.
func TestConsole_RequestsInChromium(t *testing.T) {
	w := newFixture(t)
	up := w.up("--min-ready", "200ms")
	w.must("deploy", "shop", "--env", "FAIL_EVERY=4", "--volume", "orders:data", "--", testapp)
	for range 40 {
		w.get("shop", "/checkout/1234")
	}
	recorded := regexp.MustCompile(`(?s)"errorsPerSecond": [0.]*[1-9].*"state": "done".*/checkout/\*`)
	eventually(t, "the failures are recorded", func() bool { return recorded.MatchString(w.must("top", "shop", "--since", "1h", "-o", "json").stdout) })
	up.signal(syscall.SIGTERM)
	if err := up.wait(); err != nil {
		t.Fatal(err)
	}
	storeWeek(t, filepath.Join(w.data, "bucket"))
	w.up("--min-ready", "200ms")
	w.browse("requests.js", nil)
}

// storeWeek writes the history of the service shop up to eight hours ago. Three days ago, a release failed.
func storeWeek(t *testing.T, bucketDir string) {
	b, err := dir.Open(bucketDir)
	if err != nil {
		t.Fatal(err)
	}
	z, _ := zstd.NewWriter(nil) // it has no options to refuse
	const period = 10 * time.Minute
	now := time.Now().Truncate(period)
	for age := 7 * 24 * time.Hour; age > 8*time.Hour; age -= period {
		at, load := now.Add(-age), 2+math.Sin(age.Hours()/24*2*math.Pi)
		n := uint64(6000 * load)
		r := &pb.TimelineRecord{
			Seconds: 600, Requests: n, ClientErrors: n / 100, Latency: []uint64{n*9/10*32 + 6, n/10*32 + uint64(8+load)},
			MilliCpu: new(int64(150 * load)), MemoryBytes: new(int64(40+10*load) << 20),
		}
		if age == 72*time.Hour {
			r.Errors = n / 2
			r.Changes = []*pb.ServiceChange{{Generation: 7, Kind: "deploy", By: "bob", At: timestamppb.New(at), Revision: "shop-00007", State: "failed"}}
			r.Failures = []*pb.RequestRow{{
				Method: "POST", Pattern: "/cart/*/items", Status: 502, Failed: true, Revision: "shop-00007", Count: r.Errors,
				Examples: []*pb.RequestExample{{EndUnixMicros: at.UnixMicro(), RequestId: "4be1"}},
			}}
		}
		record, _ := proto.Marshal(r) // its text is valid
		file, _ := proto.Marshal(&pb.TimelineFile{Entries: []*pb.TimelineEntry{{Subject: "service/shop", Record: record}}})
		if _, err := b.Put(t.Context(), fmt.Sprintf("timeline/ten-minutes/%012d", at.Unix()), bytes.NewReader(z.EncodeAll(file, nil)), true); err != nil {
			t.Fatal(err)
		}
	}
}
