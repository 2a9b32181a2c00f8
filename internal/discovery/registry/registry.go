// Package registry describes the instances that sources report, independently of their health. It has no clock,
// I/O or goroutines.
//
// An instance ID identifies one process and is never reused.
package registry

import (
	"cmp"
	"net"
	"net/netip"
	"net/url"
	"strings"

	"github.com/fairlead-platform/fairlead/view"
)

// Source names the system that reports an instance.
type Source string

const (
	Host   Source = "host"   // runs on a Fairlead host
	Lease  Source = "lease"  // self-registered with a renewable lease
	Static Source = "static" // declared by an operator
	// Orchestrator instances run on Kubernetes or AWS. Their Scope is "SOURCE/SERVICE".
	Orchestrator Source = "orchestrator"
)

// Instance is the identity, location and lifecycle state of a registered instance.
type Instance struct {
	ID       string `json:"id"`
	Service  string `json:"service"`
	Revision string `json:"revision,omitempty"`
	// RevisionUID distinguishes revisions that have had the same name. It is not stored.
	RevisionUID string `json:"-"`
	// Group is the name of the entry in the service's sources that selects this instance. It is empty for a
	// deployed instance, and if the service has no such list. Set it with [Instance.WithGroup].
	Group string `json:"group,omitempty"`
	Name  string `json:"name,omitempty"` // the orchestrator's name for it, such as a pod's
	Slot  string `json:"slot,omitempty"`
	Host  string `json:"host,omitempty"`
	Zone  string `json:"zone,omitempty"`
	// Address is host:port, or a URL.
	Address string `json:"address"`
	Source  Source `json:"source"`
	// Metadata is published with the instance's endpoint.
	Metadata view.EncodedMetadata `json:"metadata,omitempty"`
	// Protocol is the one that its source declares, or empty.
	Protocol view.Protocol `json:"protocol,omitempty"`
	// Scope groups the instances of a source: by host, by lease owner or by static service.
	Scope string `json:"scope,omitempty"`
	// Overruled is zero unless its source cannot be read, and another one has called its address unusable.
	Overruled Overruling `json:"overruled,omitzero"`

	// The small fields are adjacent, so that they need no padding.

	NumericID uint32 `json:"handle"` // compact ID used in health evidence; never reused within a store
	// FollowReadiness is true if its source declares that unready instances of the service are standbys.
	FollowReadiness bool `json:"followReadiness,omitempty"`
	// MTLS is true if the instance belongs to a deployed revision that serves mutual TLS.
	MTLS bool `json:"mtls,omitempty"`
	// Expired means that its lease was not renewed in time.
	Expired bool `json:"expired,omitempty"`
	// Ephemeral means that Address passes to other workloads when the instance stops.
	Ephemeral bool `json:"ephemeral,omitempty"`
	// Distrusted means that, while its source could not be read, its address refused connections and is
	// ephemeral, or another host reported an instance there.
	// Only the source can tell whether it still belongs to the instance.
	Distrusted bool `json:"distrusted,omitempty"`
	// Listening is true if the source reports that the instance is serving, and Terminating if it was
	// asked to stop.
	Listening   bool `json:"listening,omitempty"`
	Terminating bool `json:"terminating,omitempty"`
	// Unannounced is true if its host is certain that no earlier leader has heard of it. It is not stored.
	Unannounced bool `json:"-"`
	// EverReady is set permanently when the instance first enters rotation.
	EverReady bool `json:"everReady,omitempty"`
	// Gone is true if the process has exited or its removal is confirmed.
	Gone bool `json:"gone,omitempty"`
}

// Overruling records what a readable source has said about the address of an instance whose own source is unreadable.
type Overruling struct {
	Scope      string `json:"scope"`                // of the source that last called the address unusable
	Terminated bool   `json:"terminated,omitempty"` // that source saw the instance terminate
}

// Unlisted is the group of an instance that none of its service's sources selects. It gets no traffic.
const Unlisted = "_"

// WithGroup returns x in another group, or in none. Its revision becomes GROUP or GROUP/REVISION, so that
// views can tell the groups apart.
func (x Instance) WithGroup(group string) Instance {
	if group == x.Group {
		return x
	}
	if x.Group != "" {
		_, x.Revision, _ = strings.Cut(x.Revision, "/")
	}
	if x.Group = group; group != "" && x.Revision != "" {
		x.Revision = group + "/" + x.Revision
	} else if group != "" {
		x.Revision = group
	}
	return x
}

// GroupOf returns the group of an instance that has one, given its revision.
func GroupOf(revision string) string {
	group, _, _ := strings.Cut(revision, "/")
	return group
}

// StableName identifies the instance within its service by something that a restart does not change:
// its slot, its orchestrator's name for it, or its host and port.
func (x Instance) StableName() string {
	if x.Source == Orchestrator && x.Name != "" {
		source, _, _ := strings.Cut(x.Scope, "/")
		return source + "/" + x.Name
	}
	if x.Slot != "" {
		return x.Slot
	}
	return HostPort(x.Address)
}

// DNSName returns the NAME:PORT that resolved to the instance's address, or "".
func (x Instance) DNSName() string {
	if x.Source != Static || x.Metadata == "" {
		return ""
	}
	return HostPort(view.Endpoint{Address: x.Address, Metadata: x.Metadata}.Origin())
}

// HostPort returns the same HOST:PORT for every spelling of an address or URL.
func HostPort(address string) string {
	text := address
	if !strings.Contains(text, "://") {
		text = "//" + text
	}
	u, err := url.Parse(text)
	if err != nil {
		return address
	}
	port := cmp.Or(strings.TrimLeft(u.Port(), "0"), map[string]string{"http": "80", "https": "443"}[u.Scheme])
	if port == "" {
		return address
	}
	host := strings.TrimSuffix(strings.ToLower(u.Hostname()), ".")
	if ip, err := netip.ParseAddr(host); err == nil {
		host = ip.Unmap().String()
	}
	return net.JoinHostPort(host, port)
}

// ServesMTLS reports whether the instance serves mutual TLS, given the setting in its service's policy.
// That does not apply to deployed instances.
func (x Instance) ServesMTLS(policy bool) bool { return x.MTLS || policy && x.Source != Host }
