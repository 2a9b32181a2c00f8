package instancenet

import (
	"bytes"
	"fmt"
	"net/netip"
	"strings"
)

// searchDomain is the first in an instance's search list. The node proxy takes the names in it for short names,
// which depend on the caller's application, unlike those directly in fairlead.internal.
const searchDomain = "short.fairlead.internal"

// searchList returns an instance's search domains, separated by spaces, given the machine's resolv.conf.
func searchList(machine []byte) string {
	var domains []string
	for line := range strings.Lines(string(machine)) {
		f := strings.Fields(line)
		if len(f) < 2 || f[1] == "." {
			continue
		}
		if f[0] == "search" || f[0] == "domain" {
			domains = f[1:]
		}
	}
	return strings.Join(append([]string{searchDomain}, domains...), " ")
}

// ResolvConf returns the resolv.conf of an instance that has [Config.Names], given the machine's. It names no other
// server, because musl asks all of them and believes the first.
func ResolvConf(machine []byte) []byte {
	out := fmt.Appendf(nil, "nameserver %s\nsearch %s\n", NameServer.Addr(), searchList(machine))
	for line := range bytes.Lines(machine) {
		if bytes.HasPrefix(line, []byte("options")) {
			out = fmt.Appendf(out, "%s\n", bytes.TrimSpace(line))
		}
	}
	return out
}

// firstNameServer returns the server that the machine's programs ask first, given its resolv.conf.
func firstNameServer(machine []byte) netip.Addr {
	for line := range strings.Lines(string(machine)) {
		if f := strings.Fields(line); len(f) > 1 && f[0] == "nameserver" {
			if ip, err := netip.ParseAddr(f[1]); err == nil {
				return ip
			}
		}
	}
	return netip.AddrFrom4([4]byte{127, 0, 0, 1}) // see resolv.conf(5)
}
