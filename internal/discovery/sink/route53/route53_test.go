package route53

import (
	"encoding/xml"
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

// weightedRecords serves one name's weighted records. As Route 53 documents, a write sets the TTL of all of them.
func weightedRecords(t *testing.T) (api *awstest.Proxy, ttl *int) {
	type record struct {
		Name, Type, SetIdentifier string
		Weight, TTL               int
		Value                     string `xml:"ResourceRecords>ResourceRecord>Value"`
	}
	api, ttl = awstest.NewProxy(nil), new(0)
	records := map[string]record{}
	api.Intercept("*", func(w http.ResponseWriter, r *http.Request, call awstest.Call) bool {
		var batch struct {
			Changes []struct {
				Action            string
				ResourceRecordSet record
			} `xml:"ChangeBatch>Changes>Change"`
		}
		if r.Method == http.MethodPost {
			if err := xml.Unmarshal([]byte(call.Body), &batch); err != nil {
				t.Error(err)
			}
		}
		for _, c := range batch.Changes {
			if written := c.ResourceRecordSet; c.Action == "DELETE" {
				delete(records, written.SetIdentifier)
			} else {
				records[written.SetIdentifier], *ttl = written, written.TTL
			}
		}
		fmt.Fprint(w, "<R><ChangeInfo><Id>1</Id><Status>INSYNC</Status></ChangeInfo><ResourceRecordSets>")
		for _, r := range records {
			r.TTL = *ttl
			xml.NewEncoder(w).EncodeElement(r, xml.StartElement{Name: xml.Name{Local: "ResourceRecordSet"}})
		}
		fmt.Fprint(w, "</ResourceRecordSets></R>")
		return true
	})
	return api, ttl
}

func TestDriver_KeepsTheTTLOfASharedName(t *testing.T) {
	api, ttl := weightedRecords(t)
	first, second := New(api.InMemoryConfig(), "Z1", "web.test", time.Minute, "a-"), New(api.InMemoryConfig(), "Z1", "web.test", 10*time.Second, "b-")
	address := netip.AddrPortFrom(netip.MustParseAddr("10.0.0.1"), 0)
	read := func(d *Driver) sink.Snapshot {
		t.Helper()
		s, err := d.Read(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	for _, d := range []*Driver{first, second} {
		read(d)
		if err := d.Put(t.Context(), []sink.Entry{{Address: address, Weight: 1}}); err != nil || *ttl != 60 {
			t.Fatalf("Put = %v, and the name's TTL is %d; want that of its first owner", err, *ttl)
		}
	}
	for _, d := range []*Driver{first, second} {
		if s := read(d); s.Entries[address].State != sink.Active || s.Entries[address].Drifted || s.Traits.Linger != time.Minute {
			t.Errorf("the sink %s reads %+v; want nothing to correct, and the shared TTL as the time to linger", d.owner, s)
		}
	}
	if err := first.Remove(t.Context(), []sink.Entry{read(first).Entries[address]}); err != nil {
		t.Fatal(err)
	}
	if s := read(second); !s.Entries[address].Drifted {
		t.Errorf("the only owner does not apply its own TTL: %+v", s)
	}
}
