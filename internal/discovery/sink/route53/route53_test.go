package route53

import (
	"fmt"
	"net/http"
	"net/netip"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
	"github.com/fairlead-platform/fairlead/internal/testutil/awstest"
)

// The emulator's changes are in sync at once.
func TestDriver_PropagationAndPages(t *testing.T) {
	record := func(name, fields string) string {
		return "<ResourceRecordSet><Name>" + name + "</Name><Type>A</Type>" + fields +
			"<TTL>10</TTL><ResourceRecords><ResourceRecord><Value>10.0.0.1</Value></ResourceRecord></ResourceRecords></ResourceRecordSet>"
	}
	status, aws := "PENDING", awstest.NewProxy(nil)
	second := record("web.test.", "<SetIdentifier>test-10.0.0.1</SetIdentifier><Weight>7</Weight>")
	aws.Intercept("*", func(w http.ResponseWriter, r *http.Request, _ awstest.Call) bool {
		page, next := record("web.test.", "<SetIdentifier>other</SetIdentifier><Weight>1</Weight>"), "web.test."
		if r.URL.Query().Has("identifier") {
			page, next = second+record("www.test.", ""), "zzz.test."
		}
		fmt.Fprintf(w, "<R><ChangeInfo><Id>/change/1</Id><Status>%s</Status></ChangeInfo><ResourceRecordSets>%s</ResourceRecordSets><IsTruncated>true</IsTruncated>"+
			"<NextRecordName>%s</NextRecordName><NextRecordType>A</NextRecordType><NextRecordIdentifier>x</NextRecordIdentifier></R>", status, page, next)
		return true
	})
	d, a := New(aws.InMemoryConfig(), "Z1", "web.test", 10*time.Second, "test-"), netip.AddrPortFrom(netip.MustParseAddr("10.0.0.1"), 0)
	check := func(want sink.EntryState) sink.Entry {
		t.Helper()
		s, err := d.Read(t.Context())
		if err != nil || s.Foreign != 1 || s.Entries[a].State != want || s.Entries[a].Drifted {
			t.Fatalf("snapshot = %+v, %v; want state %d", s, err, want)
		}
		return s.Entries[a]
	}
	if err := d.Remove(t.Context(), []sink.Entry{check(sink.Active)}); err != nil {
		t.Fatal(err)
	}
	second = ""
	check(sink.Draining)
	status = "INSYNC"
	check(sink.Absent)
	second = record("web.test.", "")
	_, err := d.Read(t.Context())
	if reason, _ := remote.Describe(err); reason != remote.NameCollision {
		t.Errorf("with a simple record of the same name: %v", err)
	}
	_, err = New(aws.InMemoryConfig(), "Z1", "otherweb.test", time.Second, "test-").Read(t.Context())
	if reason, _ := remote.Describe(err); reason != remote.Misconfigured {
		t.Errorf("with a name outside the zone: %v", err)
	}
}
