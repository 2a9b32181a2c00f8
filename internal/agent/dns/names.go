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

	consulOrigin = "consul."
)

// nameKind is the form of a queried name.
type nameKind int

const (
	outsideName  nameKind = iota // not in a zone of ours, but perhaps an alias
	invalidName                  // cannot exist
	apexName                     // fairlead.internal or consul
	zoneName                     // an empty non-terminal, such as ZONE.zone
	addressName                  // ADDRESS.ip or ADDRESS.addr[.DC].consul
	serviceName                  // [TAG---]SERVICE[.ZONE.zone], an alias, or a service under consul
	protocolName                 // _tcp before a serviceName, an empty non-terminal
	srvName                      // _PORT._tcp before a serviceName
)

// parsedName is the meaning of a queried name.
type parsedName struct {
	kind               nameKind
	apex               string // the name of its zone; an alias is a zone of its own
	service, tag, zone string
	port, datacenter   string
	ip                 netip.Addr
	hasChildren        bool // the name exists even if the service does not
}

// parseName interprets a fully qualified name in presentation format.
func parseName(name string) (n parsedName) {
	name = strings.ToLower(name)
	if name == origin || name == consulOrigin {
		return parsedName{kind: apexName, apex: name}
	}
	if rest, ok := cutZone(name, "."+origin); ok {
		n = parseInternalName(rest)
		n.apex = origin
	} else if rest, ok := cutZone(name, "."+consulOrigin); ok {
		n = parseConsulName(strings.Split(rest, "."))
		n.apex = consulOrigin
	}
	return n
}

// cutZone removes a suffix that starts with a dot, unless that dot is escaped.
func cutZone(name, suffix string) (rest string, ok bool) {
	rest, ok = strings.CutSuffix(name, suffix)
	escapes := len(rest) - len(strings.TrimRight(rest, `\`))
	return rest, ok && escapes%2 == 0
}

// cutPort removes _PORT._tcp or _tcp from the start of a name.
func cutPort(name string) (kind nameKind, port, rest string) {
	label, parent, _ := strings.Cut(name, ".")
	if after, ok := strings.CutPrefix(parent, "_tcp."); ok && strings.HasPrefix(label, "_") {
		return srvName, label[1:], after
	} else if label == "_tcp" {
		return protocolName, "", parent
	}
	return serviceName, "", name
}

// parseAlias interprets a name outside our zones, given the service of each alias.
func parseAlias(name string, aliases map[string]string) parsedName {
	kind, port, apex := cutPort(strings.ToLower(name))
	if service, found := aliases[strings.TrimSuffix(apex, ".")]; found {
		return parsedName{kind: kind, apex: apex, service: service, port: port}
	}
	return parsedName{kind: outsideName}
}

// parseConsulName interprets the labels before consul: [TAG.]SERVICE.service, _SERVICE._TAG.service or
// ADDRESS.addr, each with an optional datacenter. A tag may contain dots.
func parseConsulName(labels []string) parsedName {
	var n parsedName
	isType := func(label string) bool { return label == "service" || label == "addr" }
	if last := len(labels) - 1; !isType(labels[last]) {
		n.datacenter, labels = labels[last], labels[:last]
	}
	last := len(labels) - 1
	switch {
	case last < 0, last == 0 && isType(labels[0]), last == 1 && labels[1] == "service" && strings.HasPrefix(labels[0], "_"):
		return parsedName{kind: zoneName}
	case last == 1 && labels[1] == "addr":
		if b, err := hex.DecodeString(labels[0]); err == nil {
			if ip, ok := netip.AddrFromSlice(b); ok && !ip.Is4In6() {
				return parsedName{kind: addressName, ip: ip}
			}
		}
	case labels[last] != "service":
	case last == 2 && strings.HasPrefix(labels[0], "_") && strings.HasPrefix(labels[1], "_"):
		if n.service = labels[0][1:]; labels[1] != "_tcp" {
			n.tag = labels[1][1:]
		}
	default:
		n.service, n.tag = labels[last-1], strings.Join(labels[:last-1], ".")
	}
	if n.kind = serviceName; naming.CheckServiceName(n.service) != nil {
		return parsedName{kind: invalidName}
	}
	return n
}

// parseInternalName interprets the part of a name before fairlead.internal.
func parseInternalName(rest string) parsedName {
	n := parsedName{hasChildren: rest == zoneLabel || rest == addressLabel}
	if label, parent, _ := strings.Cut(rest, "."); parent == zoneLabel {
		return parsedName{kind: zoneName}
	} else if ip, ok := decodeAddress(label, parent); ok {
		return parsedName{kind: addressName, ip: ip}
	}
	n.kind, n.port, rest = cutPort(rest)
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

// encodeConsulAddress is like encodeAddress, for resolvers that forward only the zone consul.
func encodeConsulAddress(ip netip.Addr, datacenter string) string {
	return hex.EncodeToString(ip.AsSlice()) + ".addr." + datacenter + "." + consulOrigin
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
