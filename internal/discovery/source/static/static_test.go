package static

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/sourcetest"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// sourcesOf returns static sources, each given as its space-separated ADDRESS[@ZONE].
func sourcesOf(lists ...string) (s policy.Sources) {
	for i, list := range lists {
		x := policy.Source{Name: fmt.Sprint("s", i), Type: policy.StaticSource}
		for _, word := range strings.Fields(list) {
			address, zone, _ := strings.Cut(word, "@")
			x.Endpoints = append(x.Endpoints, policy.Endpoint{ID: word, Address: address, Zone: zone})
		}
		s.List = append(s.List, x)
	}
	return s
}

func declaration(s policy.Sources) source.Declarations {
	return source.Declarations{Sources: map[string]policy.Sources{"web": s}}
}

// records returns a zone in which each name has the space-separated addresses.
func records(pairs ...string) *sourcetest.DNS {
	dns := &sourcetest.DNS{}
	for pair := range slices.Chunk(pairs, 2) {
		dns.Set(pair[0], strings.Fields(pair[1])...)
	}
	return dns
}

func TestConformance_Addresses(t *testing.T) {
	sourcetest.Run(t, func(*testing.T) (f sourcetest.Fixture) {
		f.Source, f.Declared = New(records().Lookup), &source.Declarations{}
		f.Break = func() { *f.Declared = source.Declarations{Unreadable: map[string]bool{"web": true}} }
		f.Set = func(addresses ...string) { *f.Declared = declaration(sourcesOf(strings.Join(addresses, " "))) }
		return f
	})
}

func TestConformance_Name(t *testing.T) {
	sourcetest.Run(t, func(*testing.T) (f sourcetest.Fixture) {
		dns := records()
		f.Source, f.Declared = New(dns.Lookup), &source.Declarations{}
		f.Break = func() { dns.Set("web.example") }
		f.Set = func(addresses ...string) {
			dns.Set("web.example", strings.Fields(strings.ReplaceAll(strings.Join(addresses, " "), ":80", ""))...)
			if *f.Declared = declaration(sourcesOf("web.example:80")); len(addresses) == 0 {
				*f.Declared = source.Declarations{}
			}
		}
		return f
	})
}

func TestRun_ListsTheAddressesOfNames(t *testing.T) {
	dns := records("a.example", "10.0.0.2 10.0.0.1 fd00::1", "b.example", "10.0.0.1", "six.example", "fd00::2",
		"evil.example", "169.254.169.254 0.0.0.0 10.0.0.3")
	for name, c := range map[string]struct {
		sources []string
		want    string
	}{
		"IPv4 first":           {[]string{"A.example:80"}, "10.0.0.1:80 10.0.0.2:80"},
		"IPv6 otherwise":       {[]string{"six.example:80 https://six.example"}, "[fd00::2]:80 https://[fd00::2]"},
		"URL":                  {[]string{"https://b.example:8443/v1"}, "https://10.0.0.1:8443/v1"},
		"refused addresses":    {[]string{"evil.example:80"}, "10.0.0.3:80"},
		"never resolved":       {[]string{"none.example:80"}, "none.example:80"},
		"twice in one source":  {[]string{"a.example:80 b.example:80 10.0.0.2:80"}, "10.0.0.1:80 10.0.0.2:80"},
		"virtual hosts":        {[]string{"https://a.example https://b.example"}, "https://10.0.0.1 https://10.0.0.1 https://10.0.0.2"},
		"once for each source": {[]string{"b.example:80", "10.0.0.1:80"}, "10.0.0.1:80 10.0.0.1:80"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := sourcetest.NewHarness(t, New(dns.Lookup))
				h.Declare(declaration(sourcesOf(c.sources...)))
				h.Tick(2)
				h.Expect(strings.Fields(c.want)...)
			})
		})
	}
}

func TestRun_ReplacementByANameLeavesNoGap(t *testing.T) {
	for _, prepared := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			dns := records("a.example", "10.0.0.2")
			s := New(func(ctx context.Context, network, host string) ([]netip.Addr, error) {
				time.Sleep(2500 * time.Millisecond)
				return dns.Lookup(ctx, network, host)
			})
			h, old, next := sourcetest.NewHarness(t, s), sourcesOf("10.0.0.1:80"), sourcesOf("a.example:80")
			h.Declare(declaration(old))
			h.Tick(1)
			if prepared {
				if _, err := s.Prepare(t.Context(), old, next, false); err != nil {
					t.Fatal(err)
				}
			}
			h.Declare(declaration(next))
			for i := 0; i < 3 && !prepared; i++ {
				h.Tick(1)
				h.Expect("10.0.0.1:80", "a.example:80")
			}
			h.Tick(1)
			h.Expect("10.0.0.2:80")
		})
	}
}

func TestRun_LimitsConcurrentLookups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var asked sync.Map
		h := sourcetest.NewHarness(t, New(func(ctx context.Context, _, host string) ([]netip.Addr, error) {
			asked.Store(host, true)
			<-ctx.Done()
			return nil, ctx.Err()
		}))
		var list string
		for i := range 2 * maxConcurrentLookups {
			list += fmt.Sprintf("n%d.example:80 ", i)
		}
		h.Declare(declaration(sourcesOf(list)))
		for _, want := range []int{maxConcurrentLookups, 2 * maxConcurrentLookups} {
			h.Tick(int(lookupTimeout / time.Second))
			n := 0
			for range asked.Range {
				n++
			}
			if n != want {
				t.Errorf("%d names were looked up, want %d", n, want)
			}
		}
	})
}

func TestResolve_FailedIPv4QueryDoesNotSelectIPv6(t *testing.T) {
	lookup := Lookup(func(_ context.Context, network, _ string) ([]netip.Addr, error) {
		if network == "ip4" {
			return nil, &net.DNSError{Err: "server misbehaving", IsTemporary: true}
		}
		return []netip.Addr{netip.MustParseAddr("fd00::1")}, nil
	})
	if a := lookup.resolve(t.Context(), make(chan struct{}, 1), "a.example"); a.err == nil || len(a.addresses) > 0 {
		t.Errorf("answer = %+v, want only an error", a)
	}
}

func TestPrepare(t *testing.T) {
	s := New(records("a.example", "10.0.0.1", "evil.example", "169.254.169.254").Lookup)
	for name, c := range map[string]struct {
		next      []string
		force     bool
		reason    string
		endpoints int
	}{
		"new name":             {next: []string{"a.example:80"}, endpoints: 1},
		"unknown name":         {next: []string{"https://none.example"}, reason: "NameNotResolved"},
		"forced":               {next: []string{"https://none.example"}, force: true, endpoints: 1},
		"only refused address": {next: []string{"evil.example:80"}, reason: "NameNotResolved"},
		"earlier name":         {next: []string{"old.example:81 10.0.0.1:80"}, endpoints: 2},
		"spelled twice":        {next: []string{"a.example:80 A.example:80 http://a.example/ http://a.example/v1"}, endpoints: 2},
		"name and its address": {next: []string{"a.example:80", "10.0.0.1:80"}, reason: "DuplicateEndpoint"},
		"forced overlap":       {next: []string{"a.example:80", "10.0.0.1:80"}, force: true, endpoints: 1},
		"on another port":      {next: []string{"a.example:80", "10.0.0.1:81"}, endpoints: 1},
		"in two zones":         {next: []string{"10.0.0.1:80@a 10.0.0.1:80@b"}, reason: "DuplicateEndpoint"},
		"in two sources":       {next: []string{"https://a.example", "https://a.example:443/"}, force: true, reason: "DuplicateEndpoint"},
	} {
		next := sourcesOf(c.next...)
		got, err := s.Prepare(t.Context(), sourcesOf("old.example:80"), next, c.force)
		if errcode.ReasonOf(err) != c.reason || c.reason == "" && (err != nil || len(got.List[0].Endpoints) != c.endpoints) {
			t.Errorf("%s: got %+v, %v; want %d endpoints or the reason %q", name, got, err, c.endpoints, c.reason)
		}
	}
}
