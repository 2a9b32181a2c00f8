package consul

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
)

// This file has the JSON forms of the answers. Clients expect empty lists and maps rather than null.

const statusPassing, statusWarning, statusCritical = "passing", "warning", "critical"

// indexes are constant, so that an answer changes only with its contents, except in lists of checks.
type indexes struct{ CreateIndex, ModifyIndex uint64 }

var fixedIndexes = indexes{1, 1}

type node struct {
	ID, Node, Address, Datacenter string
	TaggedAddresses, Meta         struct{}
	indexes
}

func newNode(name, address, datacenter string) node {
	h := sha256.Sum256([]byte(name))
	id := fmt.Sprintf("%x-%x-%x-%x-%x", h[:4], h[4:6], h[6:8], h[8:10], h[10:16])
	return node{ID: id, Node: name, Address: address, Datacenter: datacenter, indexes: fixedIndexes}
}

type address struct {
	Address string
	Port    int
}

type namedPort struct {
	Name    string
	Port    int
	Default bool
}

type weights struct{ Passing, Warning int }

type service struct {
	ID, Service string
	Tags        []string
	address
	Ports             []namedPort `json:",omitempty"` // since Consul 1.22
	TaggedAddresses   map[string]address
	Meta              map[string]string
	Weights           weights
	EnableTagOverride bool
	Proxy, Connect    struct{}
	indexes
}

type check struct {
	Node, CheckID, Name, Status, Notes, Output string
	ServiceID, ServiceName                     string
	ServiceTags                                []string
	Type                                       string
	Definition                                 struct{}
	indexes
}

func newCheck(e *healthEntry, status, output string) check {
	return check{
		Node: e.Node.Node, CheckID: "service:" + e.Service.ID, Name: "Fairlead health", Status: status, Output: output,
		ServiceID: e.Service.ID, ServiceName: e.Service.Service, ServiceTags: e.Service.Tags, indexes: fixedIndexes,
	}
}

// healthEntry is an element of /v1/health/service/NAME.
type healthEntry struct {
	Node    node
	Service service
	Checks  []check
}

// catalogEntry is an element of /v1/catalog/service/NAME.
type catalogEntry struct {
	ID, Node, Address, Datacenter       string
	TaggedAddresses, NodeMeta           struct{}
	ServiceKind, ServiceID, ServiceName string
	ServiceTags                         []string
	ServiceAddress                      string
	ServicePort                         int
	ServiceTaggedAddresses              map[string]address
	ServiceMeta                         map[string]string
	ServiceWeights                      weights
	ServiceEnableTagOverride            bool
	ServiceProxy, ServiceConnect        struct{}
	indexes
}

func newCatalogEntry(n *node, s *service) catalogEntry {
	return catalogEntry{
		ID: n.ID, Node: n.Node, Address: n.Address, Datacenter: n.Datacenter,
		ServiceID: s.ID, ServiceName: s.Service, ServiceTags: s.Tags, ServiceAddress: s.Address, ServicePort: s.Port,
		ServiceTaggedAddresses: s.TaggedAddresses, ServiceMeta: s.Meta, ServiceWeights: s.Weights, indexes: fixedIndexes,
	}
}

func encode(value any) []byte {
	text, _ := json.Marshal(value) // strings, numbers and their collections always encode
	return text
}
