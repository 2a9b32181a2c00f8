package dns

import (
	"encoding/hex"
	"net/netip"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

const (
	origin = naming.InternalDomain + "."
	// The subdomains for zones and IP addresses. Both labels are also valid service names.
	zoneLabel    = "zone"
	addressLabel = "ip"
)

// nameKind is the form of a queried name.
type nameKind int

const (
	outsideName  nameKind = iota // not under fairlead.internal
	invalidName                  // cannot exist
	apexName                     // fairlead.internal
	zoneName                     // ZONE.zone, an empty non-terminal
	addressName                  // ADDRESS.ip
	serviceName                  // [TAG---]SERVICE[.ZONE.zone]
	protocolName                 // _tcp before a serviceName, an empty non-terminal
	srvName                      // _anything._tcp before a serviceName
)

// parsedName is the meaning of a queried name.
type parsedName struct {
	kind               nameKind
	service, tag, zone string
	ip                 netip.Addr
	hasChildren        bool // the name exists even if the service does not
}

// parseName interprets a fully qualified name in presentation format.
func parseName(name string) parsedName {
	name = strings.ToLower(name)
	if name == origin {
		return parsedName{kind: apexName}
	}
	rest, ok := strings.CutSuffix(name, "."+origin)
	if escapes := len(rest) - len(strings.TrimRight(rest, `\`)); !ok || escapes%2 == 1 {
		return parsedName{kind: outsideName}
	}
	n := parsedName{kind: serviceName, hasChildren: rest == zoneLabel || rest == addressLabel}
	if label, parent, _ := strings.Cut(rest, "."); parent == zoneLabel {
		return parsedName{kind: zoneName}
	} else if ip, ok := decodeAddress(label, parent); ok {
		return parsedName{kind: addressName, ip: ip}
	} else if after, ok := strings.CutPrefix(parent, "_tcp."); ok && strings.HasPrefix(label, "_") {
		n.kind, rest = srvName, after
	} else if label == "_tcp" {
		n.kind, rest = protocolName, parent
	}
	label, parent, hasZone := strings.Cut(rest, ".")
	n.zone, parent, _ = strings.Cut(parent, ".")
	var tagged bool
	n.tag, n.service, tagged = naming.CutTag(label)
	if hasZone && parent != zoneLabel || tagged && n.tag == "" || naming.CheckServiceName(n.service) != nil {
		return parsedName{kind: invalidName}
	}
	return n
}

// encodeAddress returns the name that resolves to ip: 10-0-0-1.ip.fairlead.internal, or 32 hexadecimal
// digits for IPv6. Any server can resolve it without a view.
func encodeAddress(ip netip.Addr) string {
	const suffix = "." + addressLabel + "." + origin
	if ip.Is4() {
		return strings.ReplaceAll(ip.String(), ".", "-") + suffix
	}
	return hex.EncodeToString(ip.AsSlice()) + suffix
}

// decodeAddress is the inverse of encodeAddress, given the two labels that precede the origin.
func decodeAddress(label, parent string) (netip.Addr, bool) {
	if parent != addressLabel {
		return netip.Addr{}, false
	}
	if b, err := hex.DecodeString(label); err == nil && len(b) == 16 {
		ip := netip.AddrFrom16([16]byte(b))
		return ip, !ip.Is4In6()
	}
	ip, err := netip.ParseAddr(strings.ReplaceAll(label, "-", "."))
	return ip, err == nil && ip.Is4()
}
