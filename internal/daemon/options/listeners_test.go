package options

import "testing"

func TestListeners_RejectsTCPPortsOutOfRange(t *testing.T) {
	for r, valid := range map[Range]bool{{1, 65535}: true, {60000, 65536}: false, {70000, 70000}: false} {
		if err := (Listeners{TCPPorts: []Range{{80, 80}, r}}).Check(Proxy{}); (err == nil) != valid {
			t.Errorf("%v: got %v", r, err)
		}
	}
}
