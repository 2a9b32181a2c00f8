package federation

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
)

// Signal is the out-of-band statement of which regions are evacuated. It reaches gateways without any
// control plane. The zero value evacuates nothing.
type Signal struct {
	// Sequence increases with each change.
	Sequence uint64 `json:"sequence"`
	// Regions holds the regions that have ever been turned off, by name.
	Regions map[string]RegionSignal `json:"regions,omitempty"`
	// Observed is set if one process derived the signal from routing controls, which have no sequence
	// numbers. Its sequences cannot be compared with those of any other process.
	Observed bool `json:"observed,omitempty"`
}

// Equal reports whether two signals have the same sequence and content.
func (s Signal) Equal(other Signal) bool {
	return s.Sequence == other.Sequence && s.Observed == other.Observed && maps.Equal(s.Regions, other.Regions)
}

// GatewayReport is what a gateway tells the clients whose views are stale.
type GatewayReport struct {
	Signal
	// Replaced holds the sorted [Digest] of each endpoint that is still in the gateway's views, although its instance
	// has been replaced at another address. Gateways learn this from hosts, even while the control plane is down.
	Replaced []string `json:"replaced,omitempty"`
	// Unready holds the sorted [Digest] of each endpoint at whose address its host has no ready instance.
	Unready []string `json:"unready,omitempty"`
	// Partial is set while a gateway that has just started awaits hosts, so that Unready may lack endpoints.
	Partial bool `json:"partial,omitempty"`
	// Primaries and Standbys replace Unready for the services that have standbys. They hold the sorted [Digest] of each
	// endpoint that is known to get requests, or to get none.
	Primaries []string `json:"primaries,omitempty"`
	Standbys  []string `json:"standbys,omitempty"`
}

// SignatureHeader authenticates a GatewayReport. Its first value is the gateway's signature of [ReportHash], and
// the others are its certificate chain, all in base64.
const SignatureHeader = "Fairlead-Signature"

// ReportHash returns what a gateway signs. The client's nonce prevents the replay of an earlier report.
func ReportHash(nonce string, body []byte) []byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "fairlead gateway report\x00%q%s", nonce, body))
	return sum[:]
}

// Digest stands for an instance's ID, which contains the name of a service that anonymous clients must not learn.
func Digest(id string) string {
	sum := sha256.Sum256([]byte(id))
	return hex.EncodeToString(sum[:8])
}

// InstancesDigest changes with r's lists of endpoints.
func (r GatewayReport) InstancesDigest() string {
	return Digest(fmt.Sprint(r.Replaced, r.Unready, r.Primaries, r.Standbys))
}

// RegionSignal is a Signal's entry for one region.
type RegionSignal struct {
	Off bool `json:"off,omitempty"`
	// OffSequence is the Sequence at which the region was last turned off. It remains after the region
	// is turned on, so that a control plane that missed the evacuation still shifts traffic back in steps.
	OffSequence uint64 `json:"offSequence"`
	// Automatic is set if a program turned the region off, so the shift-back needs no confirmation.
	Automatic bool   `json:"automatic,omitempty"`
	Reason    string `json:"reason,omitempty"`
	Actor     string `json:"actor,omitempty"`
	// LimitPercent, unless it is zero, caps the traffic of a region that is on. A gateway raises it in
	// steps after it observes a routing control turn on, in case no control plane saw the evacuation.
	LimitPercent int `json:"limitPercent,omitempty"`
}

// SignalSources lists the places from which a region reads the Signal: signed documents or routing
// controls, but not both. It holds no secrets. The zero value reads nothing.
type SignalSources struct {
	// Federation identifies the set of regions for which documents must be signed.
	Federation string `json:"federation,omitempty"`
	// PublicKeys lists the trusted Ed25519 keys, in base64.
	PublicKeys []string `json:"publicKeys,omitempty"`
	// Locations lists copies of the document, as http, https or s3 URLs or absolute paths.
	Locations []string `json:"locations,omitempty"`

	ARC *ARCSource `json:"arc,omitempty"`
}

// Enabled reports whether there is anything to read.
func (s SignalSources) Enabled() bool { return len(s.Locations) > 0 || s.ARC != nil }

// ARCSource is a set of routing controls in Amazon Route 53 Application Recovery Controller.
type ARCSource struct {
	Controls  map[string]string `json:"controls"`  // routing control ARNs, by Fairlead region
	Endpoints map[string]string `json:"endpoints"` // cluster endpoint URLs, by AWS region
	RoleARN   string            `json:"roleArn,omitempty"`
	// Automatic is set if a program operates the controls; see [RegionSignal].
	Automatic bool `json:"automatic,omitempty"`
}
