package requests

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

func FuzzPattern(f *testing.F) {
	for _, path := range []string{
		"", "/", "/cart/", "/api/v2/orders/1234", "/v123/v/v1", "/a/b/c/d/e/f", "/a//b/c//d", "/reset/QmFzZVNpeHRZZmxpcA", "/ann@example.com",
		"/shop.v1.CartService/AddItem", "/a.b.c.d.Get/a.b.c.d.e.Get", "/a12.Get/.Get/a.Ge/a.Get.", "/OneTwoSixTenEnd/OneTwoSixTenAndEnd",
		"/" + strings.Repeat("a", 24) + "/" + strings.Repeat("a", 25), "/A" + strings.Repeat("a", 16) + "/A" + strings.Repeat("a", 17), "/\x1b[2J\u202e/a\n",
	} {
		f.Add(path)
	}
	word := regexp.MustCompile(`^(?:v\d{1,2}|[a-z_.-]{0,24}|(?:[a-z]{1,16}\d?\.){0,4}(?:[A-Z][a-z]{2,16}){1,5})$`)
	f.Fuzz(func(t *testing.T, path string) {
		segments := strings.SplitN(strings.Trim(path, "/"), "/", maxSegments+1)
		for i, s := range segments {
			if i == maxSegments || !word.MatchString(s) {
				segments[i] = "*"
			}
		}
		want := "/" + strings.Join(segments, "/")
		if got := Pattern(path); got != want || Pattern(got) != got {
			t.Errorf("the pattern of %q is %q, and that of the latter %q; want %q", path, got, Pattern(got), want)
		}
	})
}

func request(path string, status uint16) *Request {
	return &Request{
		Method: "GET", Path: path, Result: Result{Status: status, Failed: status >= 500, Revision: "web-00001"},
		Start: time.Now(), Duration: 3 * time.Millisecond, Instance: "i1", ID: "8f2a",
	}
}

// uniquePath returns a path that is its own pattern.
func uniquePath(n int) string {
	return "/" + strings.Map(func(digit rune) rune { return digit - '0' + 'a' }, fmt.Sprint(n))
}

func total(reports ...*pb.RequestReport) (requests, failed uint64) {
	for _, report := range reports {
		for _, row := range report.GetRows() {
			if requests += row.GetCount(); row.GetFailed() {
				failed += row.GetCount()
			}
		}
	}
	return requests, failed
}

func findRow(report *pb.RequestReport, pattern string) *pb.RequestRow {
	if i := slices.IndexFunc(report.GetRows(), func(row *pb.RequestRow) bool { return row.GetPattern() == pattern }); i >= 0 {
		return report.GetRows()[i]
	}
	return nil
}

func TestRecorder_CountsByPatternAndKeepsNoIdentifier(t *testing.T) {
	var r Recorder
	for i := range 100 {
		r.Record(request(fmt.Sprint("/orders/", 7000+i), 200))
	}
	rare := request("/reset/S3cr3tT0k3n", 500)
	rare.ID = "Bearer S3cr3t\x1b[2J"
	r.Record(rare)
	report := r.Flush("web")
	orders, reset := findRow(report, "/orders/*"), findRow(report, "/reset/*")
	if len(report.GetRows()) != 2 || orders.GetCount() != 100 || len(orders.GetExamples()) != maxRowExamples || len(reset.GetExamples()) != 1 {
		t.Errorf("got %v", report)
	}
	if p50 := outcome.Histogram(orders.GetLatency()).Quantile(0.5); p50 < 2*time.Millisecond || p50 > 4*time.Millisecond {
		t.Errorf("the median of 3 ms is %s", p50)
	}
	if strings.Contains(report.String(), "S3cr3t") {
		t.Errorf("the report has a secret: %v", report)
	}
	if again := r.Flush("web"); again != nil {
		t.Errorf("the second flush returned %v", again)
	}
}

func TestRecorder_StaysBoundedWhenEveryPathIsUnique(t *testing.T) {
	var r Recorder
	const perSecond, maxRows = 20_000, int(classes)*2*maxRecordedKinds + 2
	for second := range 6 {
		for i := range perSecond {
			r.Record(request(uniquePath(second*perSecond+i), uint16(200+i%300))) // no failures
		}
		r.Record(request("/pay", 503))
		report := r.Flush("web")
		if requests, failed := total(report); requests != perSecond+1 || failed != 1 || findRow(report, "/pay") == nil {
			t.Fatalf("second %d: %d requests and %d failures, of which /pay is %v", second, requests, failed, findRow(report, "/pay"))
		}
		if kept := len(r.load().counters) + len(r.retired); kept > maxRows || len(report.GetRows()) > maxRows {
			t.Fatalf("second %d: %d counters and %d rows, want at most %d", second, kept, len(report.GetRows()), maxRows)
		}
	}
	r.Flush("web")
	if r.Record(request("/home", 200)); findRow(r.Flush("web"), "/home") == nil {
		t.Error("a second after the flood, a new path has no row")
	}
	for range maxIdleFlushes + 1 {
		r.Flush("web")
	}
	if kept := len(r.load().counters) + len(r.retired); kept != 0 {
		t.Errorf("an idle recorder keeps %d counters", kept)
	}
}

func TestRecorder_SteadyRequestsNeitherAllocateNorLock(t *testing.T) {
	var r Recorder
	for i := range 2 * maxRecordedKinds {
		r.Record(request(uniquePath(i), 404))
		r.Record(request("/shop.checkout.v1.CartService/AddItemToCart", 200))
	}
	known, unique := request("/shop.checkout.v1.CartService/AddItemToCart", 200), request("/a/path/that/is-much-too-new-for-a-row", 404)
	r.mu.Lock() // a request that locked would hang
	defer r.mu.Unlock()
	if n := testing.AllocsPerRun(100, func() { r.Record(known); r.Record(unique) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestRecorder_CountsEveryRequestWhileItIsFlushed(t *testing.T) {
	var r Recorder
	var writers sync.WaitGroup
	var finished atomic.Int32
	for range 4 {
		writers.Go(func() {
			defer finished.Add(1)
			for range 20_000 {
				r.Record(request("/", 200))
			}
		})
	}
	var reports []*pb.RequestReport
	for finished.Load() < 4 {
		time.Sleep(time.Millisecond)
		reports = append(reports, r.Flush("web"))
		r.Record(request("/", 200))
	}
	writers.Wait()
	want := uint64(80_000 + len(reports))
	if got, _ := total(append(reports, r.Flush("web"))...); got != want {
		t.Errorf("counted %d of %d requests", got, want)
	}
}

func TestTable_DropsCallersThenPathsThenResults(t *testing.T) {
	table := Table{MaxKinds: 1}
	var got []string
	for i := range 5 {
		k := table.Add(Row{Kind: Kind{fmt.Sprint("service/c", i), "GET", uniquePath(i), Result{Status: uint16(500 + i), Failed: true}}, Count: 1})
		got = append(got, fmt.Sprintf("%s|%s|%s", k.Caller, k.Pattern, k.StatusText()))
	}
	if want := []string{"service/c0|/a|500", "|/b|501", "||502", "||other", "||other"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if rows := table.Take(); len(rows) != 4 || rows[0].Count != 2 || !rows[0].Failed || len(table.Rows()) != 0 {
		t.Errorf("got %+v", rows)
	}
}

func TestCondense_KeepsTotalsAndFailingPaths(t *testing.T) {
	var reports []*pb.RequestReport
	for service := range 450 {
		var r Recorder
		for i := range 200 {
			r.Record(request(uniquePath(i), uint16(200+204*(i%2))))
		}
		r.Record(request("/pay", 503))
		reports = append(reports, r.Flush(fmt.Sprint("s", service)))
	}
	message := &pb.ReportOutcomesRequest{Requests: Condense(reports)}
	if size := proto.Size(message); size > maxReportBytes+4*len(reports) {
		t.Errorf("the message has %d bytes", size)
	}
	for _, report := range message.GetRequests() {
		if requests, failed := total(report); requests != 201 || failed != 1 || len(findRow(report, "/pay").GetExamples()) != 1 {
			t.Fatalf("got %v", report)
		}
	}
}

type catalog map[string][]string

func (c catalog) Describe(service string) *outcome.ServiceInfo {
	if callers, ok := c[service]; ok {
		return &outcome.ServiceInfo{Callers: callers}
	}
	return nil
}

func TestAccept_ChecksTheReporterAndCleansItsRows(t *testing.T) {
	row := &pb.RequestRow{
		Caller: "gateway/other", Method: "\x1b[2J", Pattern: "/users/42?token=x", Status: 500, Failed: true, Reason: "`rm -r`", Revision: "a\nb", Count: 1,
		Examples: []*pb.RequestExample{{Instance: "\u202e", RequestId: "<b>"}},
	}
	var reports []*pb.RequestReport
	for _, service := range []string{"open", "closed", "unknown"} {
		reports = append(reports, &pb.RequestReport{Service: service, Rows: []*pb.RequestRow{row}})
	}
	for reporter, want := range map[authz.Caller][]string{
		{Role: "service", Name: "web"}: {"open service/web * /users/* 500"},
		Relay:                          {"open gateway/other * /users/* 500", "closed gateway/other * /users/* 500"},
	} {
		var got []string
		Accept(reporter, reports, catalog{"open": nil, "closed": {"service/admin"}}, func(service string, rows []Row) {
			r := rows[0]
			unclean := r.Reason + r.Revision + r.Examples[0].GetInstance() + r.Examples[0].GetRequestId()
			got = append(got, strings.Join([]string{service, r.Caller, r.Method, r.Pattern, r.StatusText()}, " ")+unclean)
		})
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", reporter, got, want)
		}
	}
}

// BenchmarkRecord measures what a summary adds to a request, with the flushes. Compare it with BenchmarkGateway.
func BenchmarkRecord(b *testing.B) {
	for name, path := range map[string]func(int) string{
		"ten paths":    func(i int) string { return fmt.Sprint("/api/v1", uniquePath(i%10), "/", i) },
		"unique paths": uniquePath,
	} {
		b.Run(name, func(b *testing.B) {
			var r Recorder
			var all []*Request
			for i := range 1 << 14 {
				all = append(all, request(path(i), 200))
			}
			b.ReportAllocs()
			b.ResetTimer()
			b.RunParallel(func(pb *testing.PB) {
				for i := 1; pb.Next(); i++ {
					if r.Record(all[i%len(all)]); i%20_000 == 0 { // about a second of a busy gateway's requests on one core
						r.Flush("web")
					}
				}
			})
		})
	}
}
