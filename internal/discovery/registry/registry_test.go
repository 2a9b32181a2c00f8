package registry

import (
	"slices"
	"testing"
)

func TestIndex_NeverReusesNumbers(t *testing.T) {
	index := NewIndex(7, map[string]uint32{"old": 3})
	claim := func(id, service string) uint32 { return index.Claim(&Instance{ID: id, Service: service}) }
	got := []uint32{claim("a", "s"), claim("a", "s"), claim("a", "other"), claim("old", "s")}
	index.Remove("a")
	index.Remove("old")
	if got = append(got, claim("a", "s"), claim("old", "s")); !slices.Equal(got, []uint32{7, 7, 0, 3, 8, 9}) {
		t.Errorf("numbers = %v", got)
	}
}

func TestStableName_IgnoresSpellingOfAddress(t *testing.T) {
	for want, addresses := range map[string][]string{
		"10.0.2.1:9001":   {"10.0.2.1:9001", "http://10.0.2.1:9001", "https://10.0.2.1:09001/", "http://[::ffff:10.0.2.1]:9001"},
		"api.example:443": {"API.example:443", "https://api.example", "HTTPS://api.example./v1"},
		"[fd00::1]:80":    {"[fd00::1]:80", "http://[FD00:0::1]"},
	} {
		for _, address := range addresses {
			if got := (Instance{Source: Static, Address: address}).StableName(); got != want {
				t.Errorf("StableName of %s = %s, want %s", address, got, want)
			}
		}
	}
}
