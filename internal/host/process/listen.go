package process

import (
	"bufio"
	"encoding/hex"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/host/sockdiag"
)

// parseSockets returns the sockets in /proc/net/tcp or tcp6 that are in a state, skipping malformed lines.
func parseSockets(r io.Reader, state sockdiag.State) ([]sockdiag.Socket, error) {
	var out []sockdiag.Socket
	lines, hexState := bufio.NewScanner(r), fmt.Sprintf("%02X", uint8(state))
	for first := true; lines.Scan(); first = false {
		f := strings.Fields(lines.Text())
		if first || len(f) < 10 {
			continue
		}
		if f[3] != hexState && state == sockdiag.Listen {
			break // listening sockets precede the potentially long list of connections
		}
		addr, ok := parseHexAddr(f[1])
		inode, err := strconv.ParseUint(f[9], 10, 64)
		if ok && err == nil && f[3] == hexState {
			out = append(out, sockdiag.Socket{Addr: addr, Inode: inode})
		}
	}
	return out, lines.Err()
}

// parseHexAddr parses an address such as "0100007F:1F90": an IP address in little-endian 32-bit
// words, and a hexadecimal port.
func parseHexAddr(s string) (netip.AddrPort, bool) {
	host, portText, _ := strings.Cut(s, ":")
	b, err := hex.DecodeString(host)
	port, perr := strconv.ParseUint(portText, 16, 16)
	if err != nil || perr != nil || (len(b) != 4 && len(b) != 16) {
		return netip.AddrPort{}, false
	}
	for w := 0; w < len(b); w += 4 {
		slices.Reverse(b[w : w+4])
	}
	addr, _ := netip.AddrFromSlice(b)
	return netip.AddrPortFrom(addr.Unmap(), uint16(port)), true
}

// reachability indicates whether an instance listens on its advertised address.
type reachability int

const (
	unreachable reachability = iota
	reachable
	maybeReachable // listens on [::]; only dialing shows whether it accepts IPv4
)

// matchListeners compares an instance's listening addresses with its advertised address. If the
// result is unreachable, it also returns an explanation for display.
func matchListeners(listenAddrs []netip.AddrPort, advertised netip.AddrPort) (reachability, string) {
	var best reachability
	var samePort, otherPort []string
	for _, a := range listenAddrs {
		if a.Port() != advertised.Port() {
			otherPort = append(otherPort, a.String())
			continue
		}
		switch {
		case a.Addr() == advertised.Addr() || (a.Addr().Is4() && a.Addr().IsUnspecified() && advertised.Addr().Is4()):
			return reachable, ""
		case a.Addr().Is6() && a.Addr().IsUnspecified():
			if advertised.Addr().Is6() {
				return reachable, ""
			}
			best = maybeReachable
		}
		samePort = append(samePort, a.String())
	}
	switch {
	case best == maybeReachable:
		return maybeReachable, ""
	case len(samePort) > 0:
		return unreachable, fmt.Sprintf("listens on %s only; bind to %s or %s", joinSorted(samePort), wildcardAddress(advertised.Addr()), advertised.Addr())
	case len(otherPort) > 0:
		return unreachable, fmt.Sprintf("listens on %s, not on its PORT %d; "+
			"listen on $PORT, or pass '$(PORT)' in single quotes as an argument", joinSorted(otherPort), advertised.Port())
	default:
		return unreachable, NotListeningMessage(int(advertised.Port()))
	}
}

// NotListeningMessage returns the status message for an instance that is not listening on its port.
func NotListeningMessage(port int) string {
	return fmt.Sprintf("does not listen on its PORT %d yet", port)
}

func wildcardAddress(a netip.Addr) string {
	if a.Is6() {
		return "[::]"
	}
	return "0.0.0.0"
}

func joinSorted(names []string) string {
	slices.Sort(names)
	return strings.Join(slices.Compact(names), ", ")
}
