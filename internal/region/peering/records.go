package peering

import (
	"cmp"
	"context"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Kinds of stored records. A corrupt peer or export has the zero value, so it grants nothing and can
// still be deleted.
var (
	KindPeer    = kind.New[peerRecord]("peer")               // by region
	KindState   = kind.New[stateRecord]("peer-state")        // by region
	KindView    = kind.New[viewRecord]("peer-view")          // by REGION/SERVICE
	KindToken   = kind.New[tokenRecord]("peer-token")        // by ID
	kindReplica = kind.New[replicaRecord]("replica-address") // by address
)

// KindRemoval has a record with a random name for each removal of a peer. Its value is the region.
var KindRemoval = kind.New[string]("removed-peer")

// peerRecord is the part of a peer that only operators change.
type peerRecord struct {
	TrustDomain string `json:"trustDomain"`
	// TokenID identifies the token that created the peering. SecretHash is set in the region that issued
	// it, so that the peer can repeat its request.
	TokenID    string `json:"tokenId"`
	SecretHash string `json:"secretHash,omitempty"`
	// Addresses, if set, is used instead of the addresses that the peer reports.
	Addresses []string `json:"addresses,omitempty"`
}

// replicaRecord tells peers of a replica before it becomes the leader.
type replicaRecord struct {
	At time.Time `json:"at"`
	// Names has the DNS names and IP addresses in its certificate.
	Names []string `json:"names,omitempty"`
}

const (
	announceInterval = time.Hour
	// replicaRetention is how long the address of a stopped replica is still given to peers.
	replicaRetention = 7 * 24 * time.Hour
)

// Announce keeps this replica's address in the store until ctx is done, so that peers can reach it after
// a change of leader, and for [IsReplicaHost]. It returns at once if there can be no other replicas.
func (m *Manager) Announce(ctx context.Context) {
	for m.cfg.SharedStore {
		delay := announceInterval
		if err := announce(ctx, &m.cfg); err != nil {
			m.cfg.Log.Debug("cannot record this replica's address for peers; will retry", "error", err)
			delay = 5 * retryInterval
		}
		if !retry.Sleep(ctx, delay) {
			return
		}
	}
}

func announce(ctx context.Context, cfg *Config) error {
	docs, _, err := cfg.Store.List(ctx, store.Query{Kind: kindReplica.Name})
	own, ownErr := cfg.Credential.Current()
	if err = cmp.Or(err, ownErr); err != nil {
		return err
	}
	var tx records.Tx
	names := append(wire.MapSlice(own.Leaf.IPAddresses, net.IP.String), own.Leaf.DNSNames...)
	records.Overwrite(&tx, kindReplica, cfg.Address, replicaRecord{time.Now(), names})
	for _, d := range docs {
		if r, _ := kindReplica.Decode(d.Body); d.Name != cfg.Address && time.Since(r.At).Abs() > replicaRetention {
			tx.DeleteDocument(d)
		}
	}
	return tx.Commit(ctx, cfg.Store)
}

// IsReplicaHost reports whether the certificate of a replica that has run recently is valid for a host name.
func IsReplicaHost(ctx context.Context, s store.Store, host string) (bool, error) {
	if ip := net.ParseIP(host); ip != nil {
		host = ip.String()
	}
	docs, _, err := s.List(ctx, store.Query{Kind: kindReplica.Name})
	return slices.ContainsFunc(docs, func(d store.Document) bool {
		r, _ := kindReplica.Decode(d.Body) // its replica will replace a corrupt one
		return slices.ContainsFunc(r.Names, func(name string) bool { return strings.EqualFold(name, host) })
	}), err
}

// replicaAddresses returns the sorted addresses of the other replicas that ran most recently.
func replicaAddresses(s *table.Snapshot, own string) (addresses []string) {
	all := table.Map(s, kindReplica)
	for address := range all {
		if address != own && checkAddresses([]string{address}, 1) == nil {
			addresses = append(addresses, address)
		}
	}
	slices.SortFunc(addresses, func(a, b string) int { return all[b].Value.At.Compare(all[a].Value.At) })
	addresses = addresses[:min(len(addresses), maxAddresses-1)]
	slices.Sort(addresses)
	return addresses
}
