package view

import (
	"cmp"
	"encoding/hex"
	"slices"
	"strings"
	"time"
)

// Service is a view: a versioned snapshot of what clients need in order to call one service. It lists
// the endpoints of the revisions in the service's route.
type Service struct {
	Name    string  `json:"name"`
	Version Version `json:"version"` // orders the views of this service
	Epoch   Epoch   `json:"epoch"`   // identifies the publishing leader; Version.Epoch is its Number
	// Deleted is set if the service no longer exists, and Empty if it intentionally has no instances.
	// If neither is set, clients distrust an empty Endpoints list and keep their previous endpoints.
	Deleted bool `json:"deleted,omitempty"`
	Empty   bool `json:"empty,omitempty"`
	// Shed is set while the server sheds load by delaying view updates that are not urgent.
	Shed bool `json:"shed,omitempty"`
	Attributes
	Endpoints []Endpoint   `json:"endpoints,omitempty"` // sorted by ID
	Zones     []ZoneStatus `json:"zones,omitempty"`     // sorted by request group and zone
	// Removed lists the endpoints dropped by the update that produced this view, sorted by ID.
	// It is empty if the view was received in full or read from disk.
	Removed []Removal `json:"-"`
	// Standby is set by a client while gateways choose the region; see [Failover]. Endpoints then also
	// lists those gateways, and Shares sends them all requests. Standby is the view without these
	// changes, to use if no gateway is reachable.
	Standby *Service `json:"-"`
	// StandIns is set by a client while the view is not being updated. It has the [KubernetesService.ID] of each Service
	// whose address may take the place of pods; see [Endpoint.IsStandIn].
	StandIns []string `json:"-"`
	// Sum caches the content digest for Fairlead's own use. Zero means not computed.
	Sum [2]uint64 `json:"-"`
}

// Attributes are the service-wide settings that clients receive along with a service's endpoints.
type Attributes struct {
	Protocol Protocol          `json:"protocol,omitempty"`
	Owner    string            `json:"owner,omitempty"`
	Labels   map[string]string `json:"labels,omitempty"`
	// Callers lists the client identities that may look up the service. If it is empty, all may.
	Callers []string `json:"callers,omitempty"`
	// CallerPaths, if set, limits some of Callers to some requests, in a form that is internal to Fairlead.
	// CallersOnAllPaths then replaces Callers for the releases that cannot enforce it.
	CallerPaths       string   `json:"callerPaths,omitempty"`
	CallersOnAllPaths []string `json:"callersOnAllPaths,omitempty"`
	// AnyZone disables the clients' preference for their own zone.
	AnyZone    bool       `json:"anyZone,omitempty"`
	GuardFloor GuardFloor `json:"guardFloor,omitempty"` // minimum fraction of endpoints to keep using, even if unhealthy
	Tags       []Tag      `json:"tags,omitempty"`       // aliases for revisions, such as "canary"; sorted by name
	// Shares is the traffic split between revisions. Unlisted revisions receive requests only if the
	// split has no usable endpoint.
	Shares []Share `json:"shares,omitempty"`
	// Deployed is set if Fairlead runs the instances, in which case their ports are dynamic.
	Deployed bool `json:"deployed,omitempty"`
	// Gateways lists the gateway listeners that serve a deployed service, as sorted IP:port addresses.
	Gateways []string `json:"gateways,omitempty"`
	// ScaledToZero is set while the service sleeps or is waking up. All endpoints are then activators;
	// see [Endpoint.IsActivator].
	ScaledToZero bool `json:"scaledToZero,omitempty"`
	// Revoked lists revoked identities as sorted ROLE/NAME: the service itself, its deleted
	// predecessors, hosts and gateways. Clients of mTLS endpoints reject the certificates that were issued to them,
	// and no client accepts such a gateway's reports.
	Revoked []string `json:"revoked,omitempty"`
	// Failover lists the other regions that can serve the service's requests.
	Failover Failover `json:"failover,omitzero"`
	// FailureCodes and Slow define which responses count as failures, and which instances as slow.
	FailureCodes FailureCodes  `json:"failureCodes,omitzero"`
	Slow         SlowThreshold `json:"slow,omitzero"`
	// Unconfirmed is set while the source of some [Endpoint.Ephemeral] endpoints cannot be read, so
	// that the view may list instances that no longer exist.
	Unconfirmed bool `json:"unconfirmed,omitempty"`
	// Ports lists the declared ports. The first is the one at the endpoints' addresses; for the others,
	// see [Service.ForPort].
	Ports []Port `json:"ports,omitempty"`
	// Aliases lists other DNS names of the service, sorted.
	Aliases []string `json:"aliases,omitempty"`
	// ConsulTags are reported for every endpoint by the Consul API.
	ConsulTags []string `json:"consulTags,omitempty"`
	// Protocols lists the revisions whose protocol differs from Protocol; see [Attributes.ProtocolOf].
	Protocols []RevisionProtocol `json:"protocols,omitempty"`
	// DrainSeconds is zero for the default; see [Attributes.Drain].
	DrainSeconds int `json:"drainSeconds,omitempty"`
	// ServicePort is the port on which programs call a deployed service by name, or zero if it has none.
	ServicePort int `json:"servicePort,omitempty"`
	// Concurrency limits the requests that one caller on one machine sends to an instance at a time, and
	// TimeoutMillis the wait for a response. Node proxies enforce them. Zero means no limit.
	Concurrency   int `json:"concurrency,omitempty"`
	TimeoutMillis int `json:"timeoutMillis,omitempty"`
	// Idempotent is set if requests with any HTTP method are safe to retry.
	Idempotent bool `json:"idempotent,omitempty"`
	// Rules holds the HTTPRoutes and GRPCRoutes that callers apply to the first port, in a form that is
	// internal to Fairlead.
	Rules string `json:"rules,omitempty"`
	// SessionAffinity is set if a cookie keeps the requests of a session on one instance.
	SessionAffinity bool `json:"sessionAffinity,omitempty"`
	// Compression is set if gateways compress responses.
	Compression bool `json:"compression,omitempty"`
	// StreamRequests is set if proxies forward request bodies as they arrive.
	StreamRequests bool `json:"streamRequests,omitempty"`
	// NoRehearsal is set if gateways send a new revision no requests of their own, and NoRescue if proxies do not repeat
	// the requests that it fails.
	NoRehearsal bool `json:"noRehearsal,omitempty"`
	NoRescue    bool `json:"noRescue,omitempty"`
	// Application is the application in which the service is deployed, if any. Only a deployed template sets it.
	Application string `json:"application,omitempty"`
	// Claimant is set if the name went to whoever asked first, because the service is not deployed and lists no sources.
	// It is the Kubernetes namespace, ECS cluster or Auto Scaling group of the instances, or else [OtherClaimant].
	Claimant string `json:"claimant,omitempty"`
	// FurtherPorts lists the TCP ports that a deployed service has besides its first, sorted. With AllPorts, it may
	// listen on any other too. Node proxies reach them at each endpoint's [Metadata.Tunnel].
	FurtherPorts []uint32 `json:"furtherPorts,omitempty"`
	AllPorts     bool     `json:"allPorts,omitempty"`
	// TemplateTrial is set while a Kubernetes Deployment has pods of two templates; see [Attributes.Trial].
	TemplateTrial TemplateTrial `json:"templateTrial,omitzero"`
	// Directory is set only in the view named [DirectoryName]. It is sorted by name.
	Directory []DirectoryEntry `json:"directory,omitempty"`

	Unrecognized RawFields `json:"unrecognized,omitempty"` // fields added by a newer server
}

// Protocol is the application protocol of a service's port. The zero value means HTTP.
type Protocol string

const (
	HTTP  Protocol = "http" // HTTP/1.1
	HTTP2 Protocol = "http2"
	GRPC  Protocol = "grpc"
	TCP   Protocol = "tcp"
)

// RevisionProtocol is the protocol of one revision's first port.
type RevisionProtocol struct {
	Revision     string    `json:"revision"`
	Protocol     Protocol  `json:"protocol"`
	Unrecognized RawFields `json:"unrecognized,omitempty"` // fields added by a newer server
}

// ProtocolOf returns the protocol of a revision's endpoints. It is never empty.
func (a *Attributes) ProtocolOf(revision string) Protocol {
	for _, p := range a.Protocols {
		if p.Revision == revision {
			return p.Protocol
		}
	}
	return cmp.Or(a.Protocol, HTTP)
}

// Drain returns how long TCP connections to an endpoint may stay open after it has left rotation.
func (a *Attributes) Drain() time.Duration {
	return time.Duration(cmp.Or(a.DrainSeconds, 30)) * time.Second
}

// DirectoryName names a view without endpoints that lists the region's services, in
// [Attributes.Directory]. Only agents, relays and gateways may subscribe to it.
const DirectoryName = "_directory"

// DirectoryEntry describes a service to clients that have not subscribed to it.
type DirectoryEntry struct {
	Name    string   `json:"name"`
	Aliases []string `json:"aliases,omitempty"`
	// Tags has the Consul tags of the service and its endpoints, and its traffic tags. It is sorted.
	Tags         []string  `json:"tags,omitempty"`
	Callers      []string  `json:"callers,omitempty"`      // see [Attributes.Callers]
	Application  string    `json:"application,omitempty"`  // see [Attributes.Application]
	Claimant     string    `json:"claimant,omitempty"`     // see [Attributes.Claimant]
	Unrecognized RawFields `json:"unrecognized,omitempty"` // fields added by a newer server
	// See [Attributes.CallerPaths].
	CallerPaths       string   `json:"callerPaths,omitempty"`
	CallersOnAllPaths []string `json:"callersOnAllPaths,omitempty"`
}

// OtherClaimant is the [Attributes.Claimant] of a service that no namespace, cluster or group has claimed: its instances
// registered themselves, or it has never had any.
const OtherClaimant = "*"

// Tag is a name by which clients can select some of a service's revisions.
type Tag struct {
	Name         string    `json:"name"`
	Revisions    []string  `json:"revisions"`              // sorted
	Unrecognized RawFields `json:"unrecognized,omitempty"` // fields added by a newer server
}

// Share is a percentage of a service's requests and the revisions that serve it. A share of 0%
// receives only requests that select its tag or revision.
type Share struct {
	Percent   int      `json:"percent"`
	Revisions []string `json:"revisions"`        // sorted; empty if a source has no instances
	Source    string   `json:"source,omitempty"` // the weighted source that has it; empty if deployed
	// SessionsOnly marks the 0% share of a replaced revision whose healthy instances keep their sessions.
	SessionsOnly bool `json:"sessionsOnly,omitempty"`
	// AssetsOnly marks the 0% share of a revision that has lost its traffic, and still supplies its content-hashed files.
	AssetsOnly bool `json:"assetsOnly,omitempty"`
	// Baseline is set while the revisions are unverified. It names the one that may answer the requests which they fail.
	Baseline     string    `json:"baseline,omitempty"`
	Unrecognized RawFields `json:"unrecognized,omitempty"` // fields added by a newer server
}

// IsSessionsOnly reports whether the revision has a share with [Share.SessionsOnly].
func (a *Attributes) IsSessionsOnly(revision string) bool {
	return slices.ContainsFunc(a.Shares, func(s Share) bool { return s.SessionsOnly && slices.Contains(s.Revisions, revision) })
}

// Replaced reports whether the share only keeps a revision that has lost its traffic within reach.
func (s Share) Replaced() bool { return s.SessionsOnly || s.AssetsOnly }

// IsReplaced reports whether the revision has a share that is [Share.Replaced].
func (a *Attributes) IsReplaced(revision string) bool {
	return slices.ContainsFunc(a.Shares, func(s Share) bool { return s.Replaced() && slices.Contains(s.Revisions, revision) })
}

// Trial returns the unverified revision that has traffic, and its [Share.Baseline]. Both are empty if there is none.
func (a *Attributes) Trial() (revision, baseline string) {
	for _, s := range a.Shares {
		if s.Baseline != "" && s.Percent > 0 && len(s.Revisions) > 0 {
			return s.Revisions[0], s.Baseline
		}
	}
	return a.TemplateTrial.Revision, a.TemplateTrial.Baseline
}

// TemplateTrial names the revision of a Deployment's new pods, and that of the old ones, which may answer the requests
// that the new ones fail. The two have no shares of their own: Kubernetes divides the traffic by their numbers.
type TemplateTrial struct {
	Revision     string    `json:"revision"`
	Baseline     string    `json:"baseline"`
	Unrecognized RawFields `json:"unrecognized,omitempty"` // fields added by a newer server
}

// ZoneStatus is the state of the fraction guard for one request group in one zone.
type ZoneStatus struct {
	Group string `json:"group"`
	Zone  string `json:"zone,omitempty"` // empty for the combined entry of zones with few instances
	// DegradedConfidence is set if unhealthy endpoints get traffic because too few are healthy.
	DegradedConfidence bool      `json:"degradedConfidence,omitempty"`
	Counted            int       `json:"counted"`                // instances that the fraction guard considered
	InRotation         int       `json:"inRotation"`             // how many of Counted are fit to serve
	Unrecognized       RawFields `json:"unrecognized,omitempty"` // fields added by a newer server
}

// RawFields holds encoded fields that a newer server sent and this version does not know. They are
// kept so that the message can be verified, cached and forwarded. Applications can ignore them.
type RawFields string

// MarshalText encodes the fields in hexadecimal.
func (f RawFields) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, []byte(f)), nil }

// UnmarshalText is the inverse of MarshalText.
func (f *RawFields) UnmarshalText(text []byte) error {
	b, err := hex.AppendDecode(nil, text)
	*f = RawFields(b)
	return err
}

// Endpoint returns the endpoint with the given ID.
func (s *Service) Endpoint(id string) (Endpoint, bool) {
	i, ok := slices.BinarySearchFunc(s.Endpoints, id, func(e Endpoint, id string) int {
		return strings.Compare(e.ID, id)
	})
	if !ok {
		return Endpoint{}, false
	}
	return s.Endpoints[i], true
}

// InRotation returns the number of endpoints that may receive requests. s may be nil.
func (s *Service) InRotation() (n int) {
	if s == nil {
		return 0
	}
	for i := range s.Endpoints {
		if s.Endpoints[i].Weight > 0 {
			n++
		}
	}
	return n
}

// TaggedRevisions returns the revisions that have the given tag. s may be nil.
func (s *Service) TaggedRevisions(name string) []string {
	if s == nil {
		return nil
	}
	for i := range s.Tags {
		if s.Tags[i].Name == name {
			return s.Tags[i].Revisions
		}
	}
	return nil
}

// HealthIgnored reports whether the request group's unhealthy endpoints in the zone still receive
// requests because too few are healthy.
func (s *Service) HealthIgnored(group, zone string) bool {
	pooled := false
	for _, m := range s.Zones {
		switch {
		case m.Group != group:
		case m.Zone == zone:
			return m.DegradedConfidence
		case m.Zone == "":
			pooled = m.DegradedConfidence
		}
	}
	return pooled
}

// GuardFloor is the minimum fraction of a service's endpoints, in thousandths, that a client keeps
// using even if they are reported unhealthy. Zero means the default, one half.
type GuardFloor int32

// NoFloor lets clients stop using every unhealthy endpoint, even if that leaves none.
const NoFloor GuardFloor = -1

// MinEndpoints returns how many of n endpoints a client must keep using, even if unhealthy.
func (f GuardFloor) MinEndpoints(n int) int {
	switch {
	case f == NoFloor:
		return 0
	case f <= 0 || f > 1000:
		f = DefaultGuardFloor
	}
	return (n*int(f) + 999) / 1000
}

// DefaultGuardFloor makes clients keep using half (500/1000) of the endpoints, even if unhealthy.
const DefaultGuardFloor = 500
