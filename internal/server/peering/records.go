package peering

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Kinds of stored documents. Exports have the kind ownership.KindExport.
const (
	kindPeer    = "peer"            // a peerRecord, by region
	kindState   = "peer-state"      // a stateRecord, by region
	kindView    = "peer-view"       // a viewRecord, by REGION/SERVICE
	kindToken   = "peer-token"      // a tokenRecord, by ID
	kindReplica = "replica-address" // a replicaRecord, by address
)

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

type exportRecord struct {
	To          []string `json:"to"` // sorted
	MaxRequests int      `json:"maxRequests"`
	By          string   `json:"by,omitempty"`
}

// stored is a record and the version of its document.
type stored[T any] struct {
	value   T
	version uint64
}

// listStored reads the records of a kind by name. A corrupt one has the zero value, so it grants
// nothing and can still be deleted.
func listStored[T any](ctx context.Context, cfg *Config, kind string) (map[string]stored[T], uint64, error) {
	docs, sequence, err := cfg.Store.List(ctx, store.Query{Kind: kind})
	out := make(map[string]stored[T], len(docs))
	for _, d := range docs {
		var value T
		if err := json.Unmarshal(d.Body, &value); err != nil {
			cfg.Log.Error("ignoring the content of a corrupt record", "record", d.Key, "error", err)
			value = *new(T)
		}
		out[d.Name] = stored[T]{value, d.Version}
	}
	return out, sequence, err
}

func overwrite(tx *records.Tx, kind, name string, value any) {
	tx.Put(kind, name, 0, value)
	tx.Writes[len(tx.Writes)-1].Unconditional = true
}

func deleteIfExists(tx *records.Tx, kind, name string) {
	tx.Add(store.Write{Key: store.Key{Kind: kind, Name: name}, Unconditional: true, Delete: true})
}

// replicaRecord tells peers of a replica before it becomes the leader.
type replicaRecord struct {
	At time.Time `json:"at"`
}

const (
	announceInterval = time.Hour
	// replicaRetention is how long the address of a stopped replica is still given to peers.
	replicaRetention = 7 * 24 * time.Hour
)

// Announce keeps this replica's address in the store until ctx is done, so that peers can reach it after
// a change of leader. It returns at once if there can be no other replicas or no peers.
func (m *Manager) Announce(ctx context.Context) {
	for m.cfg.Region != "" && m.cfg.SharedStore {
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
	all, _, err := listStored[replicaRecord](ctx, cfg, kindReplica)
	if err != nil {
		return err
	}
	var tx records.Tx
	overwrite(&tx, kindReplica, cfg.Address, replicaRecord{time.Now()})
	for address, r := range all {
		if address != cfg.Address && time.Since(r.value.At).Abs() > replicaRetention {
			tx.Delete(kindReplica, address, r.version)
		}
	}
	return tx.Commit(ctx, cfg.Store)
}

// replicaAddresses returns the sorted addresses of the other replicas that ran most recently.
func replicaAddresses(ctx context.Context, cfg *Config) (addresses []string, _ error) {
	if !cfg.SharedStore {
		return nil, nil
	}
	all, _, err := listStored[replicaRecord](ctx, cfg, kindReplica)
	for address := range all {
		if address != cfg.Address && checkAddresses([]string{address}, 1) == nil {
			addresses = append(addresses, address)
		}
	}
	slices.SortFunc(addresses, func(a, b string) int { return all[b].value.At.Compare(all[a].value.At) })
	addresses = addresses[:min(len(addresses), maxAddresses-1)]
	slices.Sort(addresses)
	return addresses, err
}
