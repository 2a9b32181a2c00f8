package container

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// Addresses in every private network; slirp4netns fixes their last byte. The range is reserved for
// benchmarks, and so unlikely to hide a real network.
const (
	privateSubnet  = "198.19.255.0/24"
	hostLoopbackIP = "198.19.255.2" // reaches the host's 127.0.0.1
	nameServerIP   = "198.19.255.3" // reaches the host's name server
	containerIP    = "198.19.255.100"
)

// hostAlias is the name under which a container reaches the host's loopback address.
const hostAlias = "host.containers.internal"

// network describes a container's network, which it shares with no other.
type network struct {
	// Port is the port to which the host forwards connections, or zero if the container serves nothing.
	Port int
	// Loopback means that connections are forwarded to the container's loopback address.
	Loopback bool
	// Names means that the shim intercepts lookups and connections to services.
	Names bool
}

// shimIP is the address of the shim's sockets in the container.
var shimIP = [4]byte{127, 0, 0, 53}

// shimSocket is the path of [shim.NetworkSocket] from the bundle directory. An absolute one could be too long.
const shimSocket = "../" + shim.NetworkSocket

// passSockets opens the shim's sockets in the network namespace of a created container, and sends them to it.
func passSockets() error {
	var pid int
	if err := fsutil.ReadJSON(filePID, &pid); err != nil {
		return err
	}
	namespace, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", pid))
	if err != nil {
		return err
	}
	defer namespace.Close()
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: shimSocket})
	if err != nil {
		return err
	}
	defer conn.Close()
	runtime.LockOSThread() // the process exits soon, and does nothing else on the network
	if err := unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err != nil {
		return os.NewSyscallError("setns", err)
	}
	listener, lookups, err := shim.OpenSockets(shimIP)
	if err == nil {
		_, _, err = conn.WriteMsgUnix([]byte{0}, unix.UnixRights(listener, lookups), nil)
	}
	return err
}

// chooseNetwork returns the network of a container that clients reach at addr. Its port is the declared
// one, or else the only TCP port that the image exposes. Failing both, the program can listen on addr
// itself, as a process does.
func chooseNetwork(c service.Container, config v1.Config, addr netip.AddrPort) network {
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
	ip := containerIP
	if n.Loopback {
		ip = "127.0.0.1"
	}
	return netip.AddrPortFrom(netip.MustParseAddr(ip), uint16(n.Port))
}

// diagnose explains why the container's listeners are unreachable, or returns "".
func (n network) diagnose(listeners []netip.AddrPort) string {
	listeners = slices.DeleteFunc(listeners, func(a netip.AddrPort) bool { return a.Addr() == netip.AddrFrom4(shimIP) })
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
	tun, err := os.OpenFile("/dev/net/tun", os.O_RDWR, 0)
	if err != nil {
		return errcode.New(errcode.Invalid, "", "cannot create a network for a container: %w; "+
			"give the host's user access to that device", err)
	}
	tun.Close()
	return requireTools("slirp4netns")
}

// rewriteEnv adapts the variables that the host sets to the container's view of the network.
func (n network) rewriteEnv(env map[string]string) {
	if n.Port != 0 {
		env["PORT"] = strconv.Itoa(n.Port)
	}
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
		resolvConf = shim.ResolvConf(shimIP, resolvConf)
	} else {
		resolvConf = append([]byte("nameserver "+nameServerIP+"\n"), resolvConf...)
	}
	return map[string]string{
		fileHostname:   hostname + "\n",
		fileResolvConf: string(resolvConf),
		fileHosts:      fmt.Sprintf("127.0.0.1 localhost\n%s %s\n%s %s\n%s", n.address().Addr(), hostname, hostLoopbackIP, hostAlias, hosts),
	}
}
