package instancenet

import (
	"net/netip"
	"testing"
)

// A program that has CAP_NET_RAW can send any packet.
func FuzzParseSYN(f *testing.F) {
	for _, ends := range [][2]string{{"10.0.0.1:1000", "10.0.0.2:80"}, {"[fd00::1]:1000", "[fd00::2]:80"}} {
		s := syn{flow{netip.MustParseAddrPort(ends[0]), netip.MustParseAddrPort(ends[1])}, make([]byte, tcpHeaderSize+1)}
		f.Add(s.packet())
		f.Add(s.packet()[:ipv4HeaderSize+1])
	}
	f.Fuzz(func(t *testing.T, packet []byte) {
		s, ok := parseSYN(packet)
		if !ok {
			return
		}
		if again, ok := parseSYN(s.packet()); !ok || again.flow != s.flow {
			t.Errorf("the packet for %v reads as %v", s.flow, again.flow)
		}
		if refusal, ok := parseSYN(s.refusal()); !ok || refusal.flow != s.reversed() {
			t.Errorf("the refusal of %v reads as %v", s.flow, refusal.flow)
		}
	})
}
