package naming

import "testing"

func TestClosest(t *testing.T) {
	candidates := []string{"gateway", "gateways", "Region", "db"}
	for word, want := range map[string]string{
		"gatway": "gateway", "gatewaysx": "gateways", "regoin": "Region", "dc": "db", "xy": "", "gate": "", "": "",
	} {
		if got := Closest(word, candidates); got != want {
			t.Errorf("Closest(%q) = %q, want %q", word, got, want)
		}
	}
}
