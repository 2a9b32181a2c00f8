package instancenet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/localport"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
)

// This file decides what an instance may reach outside its network.

// The reasons for a refusal, as they appear in the instance's log.
var (
	errNowhere  = errors.New("the address leads nowhere")
	errMetadata = errors.New("a cloud serves the machine's credentials at such addresses; to allow that, deploy with --host-access metadata")
	errBlocked  = errors.New("the workload may call only its application, because it has blockOutbound or only internal networks")
	errLoopback = errors.New("the port belongs to the host; to allow that, deploy with --host-access loopback")
	// errDenied names no service, because its caller may not know which ones exist.
	errDenied = errors.New("the port belongs to a service that does not list this workload under allowedCallers")
)

const (
	dnsPort, ntpPort = 53, 123
	// lookupTimeout limits the wait for another process to say what listens at its port.
	lookupTimeout = 15 * time.Second
	// maxReported limits the refusals that an instance's log gets.
	maxReported = 32
)

// border decides where an instance's traffic goes.
type border struct {
	cfg Config
	// workloadAt is [localport.Workload].
	workloadAt func(context.Context, netip.AddrPort) (string, error)
	// mayCall returns an error unless the instance may call another workload.
	mayCall func(ctx context.Context, workload string) error
	log     io.Writer

	mu       sync.Mutex
	reported map[netip.AddrPort]bool
}

// route returns the address in the machine's network that stands for one in the instance's.
func (b *border) route(to netip.AddrPort) (netip.AddrPort, error) {
	ip, port := to.Addr().Unmap(), to.Port()
	isFairlead := ip == HostLoopback && b.cfg.Access.opensPort(port)
	switch {
	case b.cfg.Access.Blocked && !isFairlead:
		return netip.AddrPort{}, errBlocked
	case ip == HostLoopback:
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), port), nil
	case ip == HostNameServer && port == dnsPort:
		machine, _ := os.ReadFile("/etc/resolv.conf") // optional
		return netip.AddrPortFrom(firstNameServer(machine), dnsPort), nil
	case privateSubnet.Contains(ip), ip == ownIPv6, ip.IsUnspecified(), ip.IsMulticast():
		return netip.AddrPort{}, errNowhere
	case isMetadata(ip, port) && !b.cfg.Access.Metadata:
		return netip.AddrPort{}, errMetadata
	}
	return netip.AddrPortFrom(ip, port), nil
}

// isMetadata excludes the name and time servers that clouds have at the same addresses.
func isMetadata(ip netip.Addr, port uint16) bool {
	if port == dnsPort || port == ntpPort {
		return false
	}
	return ip.IsLinkLocalUnicast() || remote.IsMetadataService(ip)
}

// admitConnection returns an error unless the instance may open a TCP connection to outside, which is the route of to.
func (b *border) admitConnection(ctx context.Context, to, outside netip.AddrPort) error {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	workload, err := b.workloadAt(ctx, outside)
	switch {
	case errors.Is(err, localport.ErrUnannounced):
		return b.admitMachine(to, outside)
	case err != nil:
		return fmt.Errorf("cannot tell what listens there: %w", err)
	case workload == b.cfg.Workload:
		return nil
	case workload != "":
		return b.mayCall(ctx, workload)
	case b.cfg.Access.Loopback: // it is one of Fairlead's servers for operators
		return nil
	}
	return errLoopback
}

// admitMachine applies to whatever is not known to be Fairlead's. A process is a program of the machine, and may use
// the machine's servers. A container may not.
func (b *border) admitMachine(to, outside netip.AddrPort) error {
	switch {
	case !b.cfg.Container, !outside.Addr().IsLoopback(), b.cfg.Access.Loopback:
		return nil
	case to.Addr() == HostNameServer:
		return nil
	case to.Addr() == HostLoopback && b.cfg.Access.opensPort(to.Port()):
		return nil
	}
	return errLoopback
}

// report tells the user why traffic was refused, once for each destination. The program sees only an error number.
func (b *border) report(to netip.AddrPort, refusal error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if errors.Is(refusal, errNowhere) || b.reported[to] || len(b.reported) >= maxReported {
		return
	}
	b.reported[to] = true
	fmt.Fprintf(b.log, "fairlead: refused traffic to %s: %v\n", to, refusal)
}
