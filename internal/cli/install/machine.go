package install

import (
	"context"
	_ "embed"
	"encoding/base64"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/cli/ssh"
)

//go:embed inspect.sh
var inspectScript string

// Machine is what a server says about itself.
type Machine struct {
	Name           string
	System         string // as uname prints it
	Architecture   string // as Go names it
	Systemd        int    // its version, or zero if it does not run
	PackageFormat  string // deb, rpm or empty
	FreeBytes      int64
	Listening      []uint16 // TCP ports
	Addresses      []netip.Addr
	ReachesControl bool

	// These describe an earlier installation.
	EnabledRoles, ActiveRoles []string
	Configs                   map[string]string // by role
	HostNames                 []string          // under which it has joined clusters
}

// Inspect describes the server, and changes nothing on it. If control is valid, the server tries to connect to it.
func Inspect(ctx context.Context, server ssh.Destination, control netip.AddrPort) (Machine, error) {
	words := []string{"sh", "-s"}
	if control.IsValid() {
		words = append(words, control.Addr().String(), strconv.Itoa(int(control.Port())))
	}
	report, err := server.Run(ctx, strings.NewReader(inspectScript), nil, words...)
	return parseMachine(report), err
}

var goArchitectures = map[string]string{"x86_64": "amd64", "aarch64": "arm64"}

// parseMachine reads the output of inspect.sh. A value that cannot be read stays zero, which [Request.Plan] refuses.
func parseMachine(report string) Machine {
	m := Machine{Configs: map[string]string{}}
	for line := range strings.Lines(report) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		switch name {
		case "name":
			m.Name = value
		case "system":
			m.System = value
		case "architecture":
			m.Architecture = value
			if known := goArchitectures[value]; known != "" {
				m.Architecture = known
			}
		case "systemd":
			m.Systemd, _ = strconv.Atoi(value)
		case "package":
			m.PackageFormat = value
		case "free":
			kibibytes, _ := strconv.ParseInt(value, 10, 53)
			m.FreeBytes = kibibytes << 10
		case "listening":
			port, _ := strconv.ParseUint(value, 16, 16)
			m.Listening = append(m.Listening, uint16(port))
		case "address":
			if ip, err := netip.ParseAddr(value); err == nil && !slices.Contains(m.Addresses, ip) {
				m.Addresses = append(m.Addresses, ip)
			}
		case "reaches":
			m.ReachesControl = true
		case "enabled":
			m.EnabledRoles = append(m.EnabledRoles, value)
		case "host":
			m.HostNames = append(m.HostNames, value)
		case "active":
			m.ActiveRoles = append(m.ActiveRoles, value)
		}
		if role, isConfig := strings.CutPrefix(name, "config."); isConfig {
			text, _ := base64.StdEncoding.DecodeString(value)
			m.Configs[role] = string(text)
		}
	}
	return m
}
