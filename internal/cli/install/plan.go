package install

import (
	"cmp"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// Roles that a server can be given.
const (
	RoleUp   = "up"
	RoleHost = "host"
)

const (
	minSystemd   = 244 // an earlier one would stop the instances at each restart
	minFreeBytes = 2 << 30

	// APIPort is the port at which a server that others may join serves its API.
	APIPort  = 7700
	hostPort = 7702
)

// Request is what a user asks of a server.
type Request struct {
	ACMEEmail string
	// Advertise is the server's address on a private network, if it is to have one.
	Advertise netip.Addr
	// Join is the API of the cluster in which the server is to be a host, if any.
	Join     netip.AddrPort
	Settings []Setting
}

// Plan is an installation that suits its machine.
type Plan struct {
	Role string
	// HostName is the name under which a host joins.
	HostName string
	// Upgrade is set if the role has been installed before, and HasJoined if a host has its identity. After an
	// interruption, it may have only that.
	Upgrade, HasJoined bool

	packageFormat   string
	configured      bool // the machine has a configuration file
	earlier, config config
}

func refuse(hint, format string, args ...any) error {
	return errcode.New(errcode.Invalid, hint, format+"; nothing was changed", args...)
}

// Plan returns the installation of r on m, or the reason why it cannot work.
func (r Request) Plan(m Machine) (Plan, error) {
	p := Plan{Role: RoleUp, packageFormat: m.PackageFormat}
	if r.Join.IsValid() {
		p.Role = RoleHost
	}
	p.Upgrade = slices.Contains(m.EnabledRoles, p.Role)
	if err := cmp.Or(m.checkSupported(), m.checkRoles(p.Role), r.checkNetwork(m)); err != nil {
		return Plan{}, err
	}
	text, configured := m.Configs[p.Role]
	p.configured, p.earlier, p.config = configured, config(text), config(text)

	settings, err := r.settings(m, p)
	if err != nil {
		return Plan{}, err
	}
	for _, s := range slices.Concat(settings, r.Settings) {
		p.config = p.config.with(s)
	}
	if err := p.config.check(p.Role + ".yaml"); err != nil {
		return Plan{}, refuse("correct the file, or the value of --set", "/etc/fairlead/%s.yaml would be invalid: %v", p.Role, err)
	}
	if p.Role == RoleHost {
		p.HostName = p.config.get("name")
		p.HasJoined = slices.Contains(m.HostNames, p.HostName)
		return p, nil
	}
	return p, p.checkPorts(m)
}

func (m Machine) checkSupported() error {
	const archive = "run the binary from the release's archive by hand, or choose another server"
	switch {
	case m.System != "Linux", m.Architecture != "amd64" && m.Architecture != "arm64":
		return refuse("use Linux on amd64 or arm64", "the server runs %s on %s", m.System, m.Architecture)
	case m.Systemd < minSystemd:
		return refuse(archive, "the server does not run systemd %d or later", minSystemd)
	case m.PackageFormat == "":
		return refuse(archive, "the server has neither apt-get nor dnf")
	case m.FreeBytes < minFreeBytes:
		return refuse("free some space, or enlarge the disk", "the server has %d MiB free in /var/lib, and needs %d", m.FreeBytes>>20, minFreeBytes>>20)
	}
	return nil
}

func (m Machine) checkRoles(role string) error {
	for _, other := range slices.Concat(m.EnabledRoles, m.ActiveRoles) {
		switch {
		case other == role:
		case other == RoleHost:
			return refuse("to upgrade it, add --join with the first server's private address", "the server is already a host in a cluster")
		case other == RoleUp:
			return refuse("to upgrade it, leave out --join", "the server already runs a cluster of its own")
		case role == RoleUp:
			return refuse("upgrade its package by hand", "the server runs fairlead@%s, which cannot run beside fairlead@up", other)
		}
	}
	return nil
}

// sharedAddressSpace is the range that overlay networks such as Tailscale use.
var sharedAddressSpace = netip.MustParsePrefix("100.64.0.0/10")

func isPrivate(ip netip.Addr) bool { return ip.IsPrivate() || sharedAddressSpace.Contains(ip) }

func (r Request) checkNetwork(m Machine) error {
	switch {
	case r.Advertise.IsValid() && !isPrivate(r.Advertise):
		return refuse("connect the servers by a private network or a VPN, and use the address there",
			"%s is not a private address, so anyone could connect to the instances", r.Advertise)
	case r.Advertise.Is4() && !slices.Contains(m.Addresses, r.Advertise):
		return refuse("use one of its private addresses: "+addressList(m.privateAddresses()), "the server does not have the address %s", r.Advertise)
	case r.Join.IsValid() && !m.ReachesControl:
		return refuse("open the first server to the private network: fairlead cluster install FIRST_SERVER --advertise "+r.Join.Addr().String(),
			"the server cannot connect to %s", r.Join)
	}
	return nil
}

func (m Machine) privateAddresses() []netip.Addr {
	return slices.DeleteFunc(slices.Clone(m.Addresses), func(ip netip.Addr) bool { return !isPrivate(ip) })
}

func addressList(addresses []netip.Addr) string {
	var words []string
	for _, ip := range addresses {
		words = append(words, ip.String())
	}
	return cmp.Or(strings.Join(words, ", "), "it has none")
}

// settings returns what the request sets. Defaults apply only where the file has no value, so an upgrade keeps the user's.
func (r Request) settings(m Machine, p Plan) (settings []Setting, _ error) {
	set := func(key, value string) { settings = append(settings, Setting{key, strconv.Quote(value)}) }
	setDefault := func(key, value string) { set(key, cmp.Or(p.earlier.get(key), value)) }
	if r.Advertise.IsValid() {
		set("advertise", r.Advertise.String())
	}
	if p.Role == RoleHost {
		if !r.Advertise.IsValid() && p.earlier.get("advertise") == "" {
			private := m.privateAddresses()
			if len(private) != 1 {
				return nil, refuse("add --advertise with the one that the first server reaches",
					"the server does not have exactly one private address (%s)", addressList(private))
			}
			set("advertise", private[0].String())
		}
		name, _, _ := strings.Cut(strings.ToLower(m.Name), ".")
		setDefault("name", name)
		return append(settings, Setting{"control", "[" + strconv.Quote(r.Join.String()) + "]"}), nil
	}
	if !p.Upgrade {
		setDefault("gateway", ":80")
	}
	if r.ACMEEmail != "" {
		setDefault("gateway", ":80")
		setDefault("https", ":443")
		set("acme-email", r.ACMEEmail)
	}
	if r.Advertise.IsValid() {
		setDefault("api", netip.AddrPortFrom(r.Advertise, APIPort).String())
		set("host-listen", netip.AddrPortFrom(r.Advertise, hostPort).String())
	}
	return settings, nil
}

// checkPorts refuses a public port on which another program listens.
func (p Plan) checkPorts(m Machine) error {
	for _, key := range []string{"gateway", "https"} {
		port := portOf(p.config.get(key))
		ours := slices.Contains(m.ActiveRoles, p.Role) && port == portOf(p.earlier.get(key))
		if port != 0 && !ours && slices.Contains(m.Listening, port) {
			return refuse("stop that program, which `ss -ltnp` names, or choose another address with --set "+key+"=ADDR",
				"another program on the server listens on port %d", port)
		}
	}
	return nil
}

func portOf(address string) uint16 {
	_, text, _ := net.SplitHostPort(address) // the role reports an invalid address
	port, _ := strconv.ParseUint(text, 10, 16)
	return uint16(port)
}
