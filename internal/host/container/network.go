package container

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/instancenet"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// hostAlias is the name under which a container reaches the host's loopback address.
const hostAlias = "host.containers.internal"

// network describes a container's network, which it shares with no other.
type network struct {
	// Port is the port to which the host forwards connections, or zero if the container serves nothing.
	Port int
	// Loopback means that connections are forwarded to the container's loopback address.
	Loopback bool
	// Names means that the agent answers its lookups.
	Names bool
	// OwnNames resolve to the container's own address.
	OwnNames []string
}

// ownNames returns the aliases by which a service that has all ports calls itself. As under Compose, they lead to the
// container, which can then listen on them, and use them before it is ready.
func ownNames(spec driver.Spec) (names []string) {
	for alias, target := range spec.Template.ServiceAliases {
		if spec.Template.AllPorts && target == spec.Workload {
			names = append(names, alias)
		}
	}
	slices.Sort(names)
	return names
}

// config returns the description of the network for its relay.
func (n network) config(spec driver.Spec) instancenet.Config {
	cfg := process.NetworkConfig(spec, n.address())
	cfg.Container = true
	return cfg
}

// chooseNetwork returns the network of a container that clients reach at addr. Its port is the declared
// one, or else the only TCP port that the image exposes. Failing both, the program can listen on addr
// itself, as a process does.
func chooseNetwork(c workload.Container, config v1.Config, addr netip.AddrPort) network {
	switch exposed := image.OnlyPort(config); {
	case addr.Port() == 0:
		return network{}
	case c.Port != 0:
		return network{Port: c.Port}
	case exposed != 0:
		return network{Port: exposed}
	}
	return network{Port: int(addr.Port()), Loopback: addr.Addr().IsLoopback()}
}

// address returns the address to which connections are forwarded.
func (n network) address() netip.AddrPort {
	ip := instancenet.OwnIP
	if n.Loopback {
		ip = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	}
	return netip.AddrPortFrom(ip, uint16(n.Port))
}

// diagnose explains why the container's listeners are unreachable, or returns "".
func (n network) diagnose(listeners []netip.AddrPort) string {
	i := slices.IndexFunc(listeners, func(a netip.AddrPort) bool { return int(a.Port()) == n.Port })
	switch {
	case i >= 0 && !n.Loopback && listeners[i].Addr().IsLoopback():
		return fmt.Sprintf("listens on %s only; bind to 0.0.0.0", listeners[i])
	case i < 0 && len(listeners) > 0:
		return wrongPortMessage(listeners[0], n.Port)
	}
	return ""
}

func wrongPortMessage(listener netip.AddrPort, want int) string {
	return fmt.Sprintf("listens on %s, not on port %d; deploy with --port %d", listener, want, listener.Port())
}

// CheckNetwork returns [errcode.Invalid] if this host cannot give containers their networks.
func CheckNetwork() error {
	if err := process.CheckNetworks(); err != nil {
		return errcode.New(errcode.Invalid, "", "cannot create a network for a container: %w; %s", err, userns.Advice())
	}
	return nil
}

// rewriteEnv adapts the variables that the host sets to the container's view of the network.
func (n network) rewriteEnv(env map[string]string) {
	if n.Port != 0 {
		env["PORT"] = strconv.Itoa(n.Port)
	}
	hostLoopbackIP := instancenet.HostLoopback.String()
	env["FAIRLEAD_HOST_LOOPBACK"] = hostLoopbackIP // for package resolver
	toHost := strings.NewReplacer("127.0.0.1:", hostLoopbackIP+":", "localhost:", hostLoopbackIP+":")
	for name, value := range env {
		if strings.HasPrefix(name, "FAIRLEAD_") {
			env[name] = toHost.Replace(value)
		}
	}
}

// files returns the container's hostname, hosts and resolv.conf files, based on the host's own.
func (n network) files(hostname string) map[string]string {
	hosts, _ := os.ReadFile("/etc/hosts")            // optional
	resolvConf, _ := os.ReadFile("/etc/resolv.conf") // optional
	if n.Names {
		resolvConf = instancenet.ResolvConf(resolvConf)
	} else {
		resolvConf = append([]byte("nameserver "+instancenet.HostNameServer.String()+"\n"), resolvConf...)
	}
	for _, name := range n.OwnNames {
		hosts = append([]byte(instancenet.OwnIP.String()+" "+name+"\n"), hosts...)
	}
	return map[string]string{
		fileHostname:   hostname + "\n",
		fileResolvConf: string(resolvConf),
		fileHosts:      fmt.Sprintf("127.0.0.1 localhost\n%s %s\n%s %s\n%s", n.address().Addr(), hostname, instancenet.HostLoopback, hostAlias, hosts),
	}
}
