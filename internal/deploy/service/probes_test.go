package service

import (
	"slices"
	"testing"
)

func TestSnapshot_ProbeHostNames(t *testing.T) {
	s := Snapshot{Service: "shop"}
	s.Desired.Value.HostNames = []string{"*.example.com", "example.com"}
	s.Catalog.Value.HostNames = []string{"shop.localhost", "example.com", "old.example"}
	want := []string{"shop.example.com", "example.com", "old.example", "shop.localhost"}
	if got := s.ProbeHostNames(); !slices.Equal(got, want) {
		t.Errorf("names = %q, want %q", got, want)
	}
}

func TestCatalog_RevisionState(t *testing.T) {
	c := Catalog{Traffic: []TrafficShare{{Revision: "main", Percent: 100}, {Revision: "tagged", Tag: "t"}, {Revision: "idle"}}}
	for name, want := range map[string]RevisionState{
		"main": RevisionActive, "tagged": RevisionActive, "idle": RevisionStandby, "old": RevisionStandby,
	} {
		if got := c.RevisionState(Revision{Name: name, State: RevisionServing}); got != want {
			t.Errorf("%s is %s, want %s", name, got, want)
		}
	}
}
