package viewclient

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

const (
	// questionTimeout limits a DNS query or a connection attempt.
	questionTimeout = 2 * time.Second
	connectAttempts = 4
	// serviceRecheck is how long a Service's address is taken to stay as it was found.
	serviceRecheck = 10 * time.Second
	// These many pods must be found in their Service before a round ends. One departure suggests a rollout.
	quietConfirmations, rolloutConfirmations = 1, 8
)

// serviceReach says what a Kubernetes Service's address leads to from this client.
type serviceReach int

const (
	unchecked serviceReach = iota
	foreign                // the client is outside the cluster, or the Service has been deleted
	refusing               // the Service, which has no ready pod
	serving
)

// serviceCheck is what the cluster has said about one Kubernetes Service and its pods.
type serviceCheck struct {
	service   view.KubernetesService
	reach     serviceReach
	checkedAt time.Time
	departed  map[string]bool // by endpoint ID
	asked     int             // how many pods have been asked about, which selects the next
}

func (c *serviceCheck) update(ctx context.Context, n *Network, pods []view.Endpoint, now time.Time) {
	if c.reach == unchecked || c.reach == refusing || now.Sub(c.checkedAt) >= serviceRecheck {
		c.checkService(ctx, n, now)
	}
	// Pods also depart if they all become unready, or their Service is deleted. It is no substitute then.
	if c.reach == serving && c.findDeparted(ctx, n, pods) {
		c.checkService(ctx, n, now)
	}
}

// mayStandIn reports whether the Service works, and leads to no pod that an operator has withdrawn.
func (c *serviceCheck) mayStandIn(pods []view.Endpoint) bool {
	return c.reach == serving && !slices.ContainsFunc(pods, func(e view.Endpoint) bool {
		withdrawn := e.RemovalReason == view.RemovedByOverride || e.RemovalReason == view.RemovedByEvacuation
		return withdrawn && !c.departed[e.ID]
	})
}

// checkService changes nothing without an answer, because a busy machine or name server would otherwise take the stand-ins
// away. It contacts only an address that the name has.
func (c *serviceCheck) checkService(ctx context.Context, n *Network, now time.Time) {
	named, err := n.leadsTo(ctx, c.service.Name, c.service.Address)
	if named {
		err = n.connect(ctx, c.service.Address)
	}
	switch {
	case errors.Is(err, syscall.ECONNREFUSED) && named:
		c.reach = refusing
	case err != nil:
		return
	case named:
		c.reach = serving
	default:
		c.reach = foreign
	}
	c.checkedAt = now
}

// findDeparted asks about the pods in turn, and reports whether any has newly departed. The cluster's DNS has a name
// below the Service's for each ready pod, so it shows a termination before the pod stops, and without contacting it.
func (c *serviceCheck) findDeparted(ctx context.Context, n *Network, pods []view.Endpoint) (found bool) {
	confirmed := 0
	for range pods {
		pod := pods[c.asked%len(pods)]
		if c.asked++; c.departed[pod.ID] {
			continue
		}
		present, err := n.leadsTo(ctx, podLabel(pod.Address)+"."+c.service.Name, pod.Address)
		if err != nil {
			break
		}
		if !present {
			c.departed[pod.ID], found = true, true
		} else if confirmed++; confirmed >= c.confirmationsWanted() {
			break
		}
	}
	return found
}

func (c *serviceCheck) confirmationsWanted() int {
	if len(c.departed) > 0 {
		return rolloutConfirmations
	}
	return quietConfirmations
}

// podLabel returns the DNS label of the pod at an IP:port address.
func podLabel(address string) string {
	ip, _, _ := net.SplitHostPort(address)
	if strings.HasSuffix(ip, ":") { // a label cannot end with a dash
		ip += "0"
	}
	return strings.NewReplacer(".", "-", ":", "-").Replace(ip)
}

// leadsTo reports whether a DNS name has the IP address of an IP:port address. An error means that this is unknown.
func (n *Network) leadsTo(ctx context.Context, name, address string) (bool, error) {
	want, err := netip.ParseAddrPort(address)
	if err != nil {
		return false, err
	}
	family := "ip6"
	if want.Addr().Is4() {
		family = "ip4"
	}
	ctx, cancel := context.WithTimeout(ctx, questionTimeout)
	defer cancel()
	ips, err := n.Lookup(ctx, family, name+".")
	if dnsErr, ok := errors.AsType[*net.DNSError](err); ok && dnsErr.IsNotFound {
		return false, nil
	}
	return slices.ContainsFunc(ips, func(ip netip.Addr) bool { return ip.Unmap() == want.Addr() }), err
}

// connect opens and closes a connection. It tries again after a refusal, because a Service may choose a pod that has just stopped.
func (n *Network) connect(ctx context.Context, address string) (err error) {
	ctx, cancel := context.WithTimeout(ctx, questionTimeout)
	defer cancel()
	for range connectAttempts {
		var conn net.Conn
		if conn, err = n.Dial(ctx, "tcp", address); err == nil {
			return conn.Close()
		}
		if !errors.Is(err, syscall.ECONNREFUSED) {
			break
		}
	}
	return err
}
