package xds_test

import (
	"testing"
	"testing/synctest"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
)

// FuzzStream sends arbitrary subscriptions and answers. The server must not panic or send an invalid
// resource, and must still serve the client afterwards.
func FuzzStream(f *testing.F) {
	f.Add(true, []byte{0, 1, 2, 3, 0x44, 0x85, 0xc6, 7, 0xff, 0x23})
	f.Add(false, []byte{0x04, 0x0a, 0x0f, 0x1f, 0x80, 0xc0, 0x00, 0x40, 0x13})
	f.Fuzz(func(t *testing.T, delta bool, steps []byte) {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t)
			x := startEnvoy(c, delta, t.TempDir())
			names := []string{"a", "canary---a", "b", "*", listenerName, "a:80", "", "x---b"}
			for _, step := range steps[:min(len(steps), 40)] {
				kind, name := []string{"CDS", "EDS", "LDS", "RDS"}[step&3], names[step>>2&7]
				switch u := x.next(); {
				case step>>5 == 7:
					c.publish("a", tagged, endpoint(int(step)))
				case step>>5 == 6 && u != nil:
					x.reject(u, "no")
				case step>>5 >= 4 && u != nil:
					x.accept(u)
				case step>>5 >= 2:
					x.names[kind] = nil
					x.send(kind, &discoveryv3.DeltaDiscoveryRequest{ResourceNamesUnsubscribe: []string{name}})
				default:
					x.names[kind] = append(x.names[kind], name)
					x.send(kind, &discoveryv3.DeltaDiscoveryRequest{ResourceNamesSubscribe: []string{name}})
				}
			}
			x.acceptAll()
			c.publish("new", plain, endpoint(1))
			x.subscribe("EDS", "new")
			if x.acceptAll(); len(x.healthy("new")) != 1 {
				t.Errorf("got no endpoints; stream error: %v", x.closedWith())
			}
		})
	})
}
