package instancenet

import (
	"slices"
	"testing"
)

func TestWithout(t *testing.T) {
	got := Without([]PortRange{{1, 9}, {5, 15}, {12, 18}, {15, 25}, {1, 65535}, {30, 30}}, PortRange{10, 20})
	if want := []PortRange{{1, 9}, {5, 9}, {21, 25}, {1, 9}, {21, 65535}, {30, 30}}; !slices.Equal(got, want) {
		t.Errorf("Without = %v, want %v", got, want)
	}
}
