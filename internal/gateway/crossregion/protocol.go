package crossregion

import (
	"maps"
	"net/http"
)

// Gateways remove fields with the prefix Fairlead- from the responses of instances, and read these from
// requests only on the peer listener.
const (
	// serviceHeader selects the service, because host names may differ between regions.
	serviceHeader = "Fairlead-Peer-Service"
	// refusedHeader marks a response to a request that no instance received. Its value is a Refusal.
	refusedHeader = "Fairlead-Peer-Refused"
	// RegionHeader tells the client which other region served its request.
	RegionHeader = "Fairlead-Region"
)

// Refusal is the reason for which a peer's gateway did not execute a request.
type Refusal string

// The reasons for a refusal.
const (
	RefusedUnknownPeer Refusal = "unknown-peer"
	RefusedNotExported Refusal = "not-exported"
	RefusedNotExposed  Refusal = "not-exposed"
	RefusedOverLimit   Refusal = "over-limit"
	RefusedNoInstances Refusal = "no-instances"
	RefusedRestarting  Refusal = "restarting"
)

var explanations = map[Refusal]string{
	RefusedUnknownPeer: "it does not accept this region as a peer",
	RefusedNotExported: "it does not export the service to this region; run `fairlead set export/SERVICE to+=REGION` there",
	RefusedNotExposed:  "its gateways do not serve the service; run `fairlead expose` there",
	RefusedOverLimit:   "the export's limit of concurrent requests is reached",
	RefusedNoInstances: "it has no available instance",
	RefusedRestarting:  "its gateway is restarting",
}

// Explain describes the refusal from the sender's point of view.
func (r Refusal) Explain() string { return explanations[r] }

// Mark states in a response header that the request was not executed, and can be sent elsewhere.
func (r Refusal) Mark(h http.Header) { h.Set(refusedHeader, string(r)) }

// RefusalOf returns the reason for which a peer's gateway refused a request, or "" if it did not.
func RefusalOf(resp *http.Response) Refusal {
	r := Refusal(resp.Header.Get(refusedHeader))
	if r != "" && explanations[r] == "" { // keeps metric labels bounded
		return RefusedNoInstances
	}
	return r
}

// RequestHeader returns a copy of h that asks a peer's gateway for the given service.
func RequestHeader(h http.Header, service string) http.Header {
	h = maps.Clone(h)
	h.Set(serviceHeader, service)
	return h
}

// CopyResponseHeader adds to dst the peer gateway's own fields that clients may see.
func CopyResponseHeader(dst, src http.Header, region string) {
	dst.Set(RegionHeader, region)
	if v := src["Fairlead-Error"]; v != nil {
		dst["Fairlead-Error"] = v
	}
	if v := src["Fairlead-Revision"]; v != nil {
		dst["Fairlead-Revision"] = v
	}
}
