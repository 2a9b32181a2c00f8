package crossregion

import (
	"encoding/json"
	"maps"
	"net/http"
)

// Gateways remove fields with the prefix Fairlead- from the responses of instances, and read these from
// requests only on the peer listener.
const (
	// serviceHeader selects the service, because host names may differ between regions.
	serviceHeader = "Fairlead-Peer-Service"
	// clientHeader has a [Client] as JSON.
	clientHeader = "Fairlead-Peer-Client"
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
	RefusedDenied      Refusal = "denied"
	RefusedOverLimit   Refusal = "over-limit"
	RefusedNoInstances Refusal = "no-instances"
	RefusedRestarting  Refusal = "restarting"
)

var explanations = map[Refusal]string{
	RefusedUnknownPeer: "it does not accept this region as a peer",
	RefusedNotExported: "it does not export the service to this region; run `fairlead set export/SERVICE to+=REGION` there",
	RefusedNotExposed:  "its gateways do not serve the service; run `fairlead expose` there",
	RefusedDenied:      "the service's visibility or allowed callers there do not admit this client",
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

// Client describes a forwarded request as the sending gateway received it, so that the receiver can apply its own
// rules for access. The zero value is an unknown client of a public listener.
type Client struct {
	// Caller is the identity, as ROLE/NAME, that the sender has verified. If it is set, the other fields are not.
	Caller string `json:"caller,omitempty"`
	// Internal is set for a client of the internal listener, or of a cluster-local TCP port.
	Internal bool   `json:"internal,omitempty"`
	IP       string `json:"ip,omitempty"`
	HTTPS    bool   `json:"https,omitempty"`
	// The sender's rules may have changed these in the request. Path is percent-encoded.
	Host          string   `json:"host,omitempty"`
	Path          string   `json:"path,omitempty"`
	Authorization []string `json:"authorization,omitempty"`
}

// RequestHeader returns a copy of h that asks a peer's gateway for the given service, on behalf of a client.
func RequestHeader(h http.Header, service string, client Client) http.Header {
	description, _ := json.Marshal(client) // cannot fail for this type
	h = maps.Clone(h)
	h.Set(serviceHeader, service)
	h.Set(clientHeader, string(description))
	return h
}

// takeGuest removes the fields that [RequestHeader] has added, and returns their content.
func takeGuest(h http.Header, region string) *Guest {
	guest := &Guest{Region: region, Service: h.Get(serviceHeader)}
	if json.Unmarshal([]byte(h.Get(clientHeader)), &guest.Client) != nil { // an earlier release sends none
		guest.Client = Client{}
	}
	h.Del(serviceHeader)
	h.Del(clientHeader)
	return guest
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
