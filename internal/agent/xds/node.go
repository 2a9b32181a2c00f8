package xds

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/agent/xds/bootstrap"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// node is what the server knows about the client of a stream.
type node struct {
	identity downstream.Identity
	token    string // may be empty
	// session is derived from the node ID, which recognizes a reconnecting client but grants nothing.
	session  string
	library  string
	zone     string
	isEnvoy  bool
	caBundle string
	// identityDir is set if it has its own certificate. trustDomain is set if it can use mutual TLS.
	identityDir, trustDomain string
	listeners                []proxyListener // from its bootstrap configuration
	upstreams                *upstreams
	proxy                    *proxy
}

// currentListeners returns Envoy's listeners with the additions from the upstreams file.
func (n *node) currentListeners() []proxyListener {
	all := slices.Clone(n.listeners)
	for _, added := range n.added() {
		i := slices.IndexFunc(all, func(l proxyListener) bool { return l.address == added.address })
		if i < 0 {
			all = append(all, added)
		} else {
			all[i].targets, all[i].all = slices.Concat(all[i].targets, added.targets), all[i].all || added.all
		}
	}
	return all
}

func (n *node) added() []proxyListener {
	if !n.isEnvoy {
		return nil
	}
	return n.upstreams.of(n.identity)
}

// logs reports whether Envoy logs its attempts for a target, as it does for those that its listeners lead to.
func (n *node) logs(to target) bool {
	serves := func(l proxyListener) bool {
		return l.all || to.traits&logged != 0 || slices.ContainsFunc(l.targets, func(t target) bool { return t.service == to.service })
	}
	return slices.ContainsFunc(n.listeners, serves) || slices.ContainsFunc(n.added(), serves)
}

// reportsFromLog reports whether a target's outcomes come from Envoy's access log, and not from its load
// reports. An anonymous client's log is not evidence.
func (n *node) reportsFromLog(t target) bool { return !n.identity.Anonymous && n.logs(t) }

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
	out := &node{
		session: shortHash(n.GetId()), library: libraryOf(n), isEnvoy: n.GetUserAgentName() == "envoy",
		zone: cmp.Or(n.GetLocality().GetZone(), s.cfg.Zone), caBundle: cmp.Or(metadata.CABundle, bootstrap.SystemCABundles[0]),
		listeners: listenersOf(metadata), upstreams: &s.upstreams, token: metadata.Token,
	}
	if out.isEnvoy && metadata.IdentityDir != "" {
		out.identityDir, out.trustDomain = metadata.IdentityDir, metadata.TrustDomain
	}
	if _, ok := outcome.ParseLabel(out.zone); !ok {
		return nil, errcode.New(errcode.Invalid, "use the zone's name, as shown by `fairlead get hosts`", "invalid node.locality.zone")
	}
	if out.identity, err = s.cfg.Authenticate(ctx, metadata.Token); err != nil {
		return nil, err
	}
	return out, nil
}

// tokenCheckInterval is how long a stream can outlast its token.
const tokenCheckInterval = 10 * time.Second

// watchToken returns once a client's token has been revoked, or ctx is done.
func (s *Server) watchToken(ctx context.Context, n *node) error {
	for retry.Sleep(ctx, tokenCheckInterval) {
		if _, err := s.cfg.Authenticate(ctx, n.token); err != nil {
			return status.Error(codes.Unauthenticated, err.Error())
		}
	}
	return ctx.Err()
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
