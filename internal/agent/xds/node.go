package xds

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unicode"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/agent/xds/bootstrap"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// node is what the server knows about the client of a stream.
type node struct {
	identity downstream.Identity
	// session is derived from the node ID, which recognizes a reconnecting client but grants nothing.
	session   string
	library   string
	zone      string
	isEnvoy   bool
	listeners []proxyListener
	logged    map[string]bool // the services of the listeners, whose attempts Envoy logs
	proxy     *proxy
}

// reportsFromLog reports whether a service's outcomes come from Envoy's access log, and not from its load
// reports. An anonymous client's log is not evidence.
func (n *node) reportsFromLog(service string) bool { return n.logged[service] && !n.identity.Anonymous }

// identify authenticates the client that sent n in its first request.
func (s *Server) identify(ctx context.Context, n *corev3.Node) (*node, error) {
	const hint = "create the client's configuration with `fairlead discovery bootstrap`"
	if n == nil {
		return nil, errcode.New(errcode.Invalid, hint, "the first request has no node")
	}
	metadata, err := parseMetadata(n)
	if err != nil {
		return nil, errcode.New(errcode.Invalid, hint, "invalid node.metadata.%s: %w", bootstrap.MetadataKey, err)
	}
	sum := sha256.Sum256([]byte(n.GetId()))
	out := &node{
		session: hex.EncodeToString(sum[:8]), library: libraryOf(n), isEnvoy: n.GetUserAgentName() == "envoy",
		zone: cmp.Or(n.GetLocality().GetZone(), s.cfg.Zone), logged: map[string]bool{},
	}
	if _, ok := outcome.ParseLabel(out.zone); !ok {
		return nil, errcode.New(errcode.Invalid, "use the zone's name, as shown by `fairlead get hosts`", "invalid node.locality.zone")
	}
	if out.identity, err = s.cfg.Authenticate(ctx, metadata.Token); err != nil {
		return nil, err
	}
	for _, l := range metadata.Listeners {
		x := proxyListener{address: l.Address}
		for _, name := range l.Services {
			t, _ := parseTarget(name) // checked by parseMetadata
			x.targets = append(x.targets, t)
			out.logged[t.service] = true
		}
		out.listeners = append(out.listeners, x)
	}
	return out, nil
}

func parseMetadata(n *corev3.Node) (m bootstrap.Metadata, err error) {
	value := n.GetMetadata().GetFields()[bootstrap.MetadataKey]
	if value == nil {
		return m, nil
	}
	text, err := value.MarshalJSON()
	if err == nil {
		err = json.Unmarshal(text, &m)
	}
	return m, cmp.Or(err, m.Check())
}

// libraryOf returns the name and version of the client software, such as "envoy 1.40.0 (xDS)".
func libraryOf(n *corev3.Node) string {
	version := n.GetUserAgentVersion()
	if v := n.GetUserAgentBuildVersion().GetVersion(); v != nil {
		version = fmt.Sprintf("%d.%d.%d", v.GetMajorNumber(), v.GetMinorNumber(), v.GetPatch())
	}
	return strings.TrimSpace(printable(n.GetUserAgentName()+" "+version, 100) + " (xDS)")
}

// printable shortens text from a client, and removes line breaks and control characters.
func printable(text string, maxBytes int) string {
	text = strings.ToValidUTF8(text[:min(len(text), maxBytes)], "")
	return strings.Clone(strings.Join(strings.FieldsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) || r == ' ' }), " "))
}

// findListener returns the listener whose route configuration has the given name.
func (n *node) findListener(name string) (proxyListener, bool) {
	if strings.Contains(name, "/") {
		if i := slices.IndexFunc(n.listeners, func(l proxyListener) bool { return l.name() == name }); i >= 0 {
			return n.listeners[i], true
		}
	}
	return proxyListener{}, false
}
