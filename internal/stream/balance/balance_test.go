package balance

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

// parseEndpoints converts "ID ADDRESS REVISION ZONE WEIGHT" strings.
func parseEndpoints(specs ...string) (out []view.Endpoint) {
	for _, s := range specs {
		var e view.Endpoint
		fmt.Sscan(s, &e.ID, &e.Address, &e.Revision, &e.Zone, &e.Weight)
		out = append(out, e)
	}
	return out
}

func TestTargets(t *testing.T) {
	split := view.Attributes{
		Shares: []view.Share{{Percent: 90, Revisions: []string{"r1"}}, {Percent: 10, Revisions: []string{"r2"}}, {Revisions: []string{"r3"}}},
		Tags:   []view.Tag{{Name: "next", Revisions: []string{"r3"}}},
	}
	revisions := parseEndpoints("a a:1 r1 x 1000", "b b:1 r1 x 500", "c c:1 r2 x 1000", "d d:1 r3 y 1000", "e e:1 r1 x 0")
	zones := parseEndpoints("a a:1 r1 x 1000", "b b:1 r1 y 1000", "c c:1 r1 y 1000", "d d:1 r1 y 1000")
	sources := view.Service{Endpoints: parseEndpoints("a a:1 vms dc 1000", "b b:1 pods/1 x 1000", "c c:1 pods/2 y 1000", "d d:1 off x 1000")}
	sources.Shares = []view.Share{
		{Percent: 10, Source: "vms", Revisions: []string{"vms"}},
		{Percent: 40, Source: "pods", Revisions: []string{"pods/1", "pods/2"}},
		{Percent: 50, Source: "empty"},
		{Source: "off", Revisions: []string{"off"}},
	}
	sources.Zones = []view.ZoneStatus{{Group: "source/pods", Counted: 2}, {Group: "source/vms", Zone: "dc", Counted: 1, DegradedConfidence: true}}
	for _, tt := range []struct {
		name      string
		view      view.Service
		tag, zone string
		want      string
	}{
		{"split and weights", view.Service{Attributes: split, Endpoints: revisions}, "", "", "a=0.60 b=0.30 c=0.10"},
		{"sources", sources, "", "", "a=0.20 b=0.40 c=0.40"},
		{"zone preference within each source", sources, "", "x", "a=0.20 b=0.80 (c=1.00)"},
		{"tag", view.Service{Attributes: split, Endpoints: revisions}, "next", "x", "d=1.00"},
		{"unknown tag", view.Service{Attributes: split, Endpoints: revisions}, "other", "", ""},
		{"large zone", view.Service{Endpoints: zones}, "", "y", "(a=1.00) b=0.33 c=0.33 d=0.33"},
		{"small zone spills over", view.Service{Endpoints: zones}, "", "x", "a=0.50 b=0.17 c=0.17 d=0.17"},
		{"zone without endpoints", view.Service{Endpoints: zones}, "", "z", "a=0.25 b=0.25 c=0.25 d=0.25"},
		{
			"degraded zone",
			view.Service{Endpoints: zones, Zones: []view.ZoneStatus{{Zone: "y", DegradedConfidence: true}}},
			"", "y", "a=1.00 (b=0.33) (c=0.33) (d=0.33)",
		},
		{
			"degraded zone with most instances",
			view.Service{Endpoints: zones, Zones: []view.ZoneStatus{{Zone: "x", Counted: 1}, {Zone: "y", Counted: 3, DegradedConfidence: true}}},
			"", "", "a=0.25 b=0.25 c=0.25 d=0.25",
		},
		{
			"shared address",
			view.Service{Endpoints: parseEndpoints("a [::1]:80 r1 x 1000", "b b:1 r1 x 1000", "c http://[0::1]/ r1 x 1000")},
			"", "", "b=0.33 c=0.67",
		},
		{
			"address shared with a standby",
			view.Service{Endpoints: parseEndpoints("a a:1 r1 x 1000", "b a:1 r1 y 1000")},
			"", "x", "a=1.00",
		},
	} {
		var got []string
		for _, x := range Targets(&tt.view, tt.tag, tt.zone) {
			got = append(got, fmt.Sprintf(map[bool]string{false: "%s=%.2f", true: "(%s=%.2f)"}[x.Standby], x.ID, x.Share))
		}
		if got := strings.Join(got, " "); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestHostPort(t *testing.T) {
	for address, want := range map[string]string{
		"10.0.0.1:80": "10.0.0.1 80", "[0::1]:80": "::1 80", "[::ffff:10.0.0.1]:80": "10.0.0.1 80", "DB.example.com:5432": "db.example.com 5432",
		"http://10.0.0.1": "10.0.0.1 80", "http://10.0.0.1:81/": "10.0.0.1 81",
		"https://10.0.0.1": "", "http://10.0.0.1/prefix": "", "10.0.0.1": "", "10.0.0.1:0": "", ":80": "", "a:99999": "",
	} {
		got := ""
		if host, port, ok := HostPort(address); ok {
			got = fmt.Sprint(host, " ", port)
		}
		if got != want {
			t.Errorf("HostPort(%q) = %q, want %q", address, got, want)
		}
	}
}
