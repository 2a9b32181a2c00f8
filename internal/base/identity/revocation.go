package identity

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
)

// ErrRevoked reports that an identity is revoked.
var ErrRevoked = credential.ErrRevoked

// Deleted takes the place of a role in the revocation of a deleted workload. No peer has it.
const Deleted Role = "deleted"

// DeletedRetention is how long the revocation of a deleted workload is kept. Its certificates expire
// before that.
const DeletedRetention = DefaultLifetime + 48*time.Hour

// DeletedID returns the entry that revokes the certificates of one workload, but not those of a later
// one with the same name.
func DeletedID(name, uid string) ID { return ID{Role: Deleted, Name: name + "." + uid} }

// RevocationList is one process's set of revoked identities, as ROLE/NAME. Lists can be merged in any
// order, and restoring a backup cannot undo a revocation, because no entry is removed. The exception is
// that of a deleted workload, once it has not been added again for [DeletedRetention]. The zero value is
// an empty set that is not persisted. It is safe for concurrent use.
type RevocationList struct {
	path   string     // empty if the set is not persisted
	saveMu sync.Mutex // serializes writes of the file
	saved  []string   // the entries in the file

	mu       sync.Mutex
	revoked  map[string]time.Time        // when each entry was last added
	watchers map[string]map[*func()]bool // callbacks by ROLE/NAME
	changed  notify.Broadcast
}

// OpenRevocationList loads the set from path, if the file exists, and persists additions there.
func OpenRevocationList(path string) (*RevocationList, error) {
	content, err := credential.ReadPrivate(path)
	if fsutil.IgnoreNotExist(err) != nil {
		return nil, err
	}
	var subjects []string
	if content != nil {
		if err := json.Unmarshal(content, &subjects); err != nil {
			return nil, fmt.Errorf("cannot read the revocation list %s: %w", path, err)
		}
	}
	r := &RevocationList{path: path}
	r.insert(subjects)
	r.saved, _ = r.List()
	return r, nil
}

// revocationKey returns the identity's key in a revocation list, ROLE/NAME.
func (id ID) revocationKey() string { return string(id.Role) + "/" + id.Name }

// Contains reports whether the identity is revoked. A nil set contains no identities.
func (r *RevocationList) Contains(id ID) bool {
	if r == nil {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	_, revoked := r.revoked[id.revocationKey()]
	return revoked
}

// Add revokes subjects, each given as ROLE/NAME, and closes their open connections and requests. An
// error means that the revocations are enforced but not persisted; the next call retries the write.
func (r *RevocationList) Add(subjects []string) error {
	for _, disconnect := range r.insert(subjects) {
		(*disconnect)()
	}
	r.saveMu.Lock()
	defer r.saveMu.Unlock()
	all, _ := r.List()
	if r.path == "" || slices.Equal(all, r.saved) {
		return nil
	}
	if err := fsutil.WriteJSON(r.path, all); err != nil {
		return err
	}
	r.saved = all
	return nil
}

// insert adds ROLE/NAME entries to the set. It returns the OnRevoke callbacks that must now run.
func (r *RevocationList) insert(subjects []string) (callbacks []*func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.revoked == nil {
		r.revoked = map[string]time.Time{}
	}
	now := time.Now()
	for _, subject := range subjects {
		if _, known := r.revoked[subject]; !known {
			callbacks = slices.AppendSeq(callbacks, maps.Keys(r.watchers[subject]))
			r.changed.Notify()
		}
		r.revoked[subject] = now
	}
	for subject, added := range r.revoked {
		if now.Sub(added) > DeletedRetention && IsDeleted(subject) {
			delete(r.revoked, subject)
			r.changed.Notify()
		}
	}
	return callbacks
}

// IsDeleted reports whether an entry of a revocation list is that of a deleted workload.
func IsDeleted(subject string) bool { return strings.HasPrefix(subject, string(Deleted)+"/") }

// UnrevokedName returns the first of name, name-2, name-3, ... that is not revoked for the role.
func (r *RevocationList) UnrevokedName(role Role, name string) string {
	id := ID{Role: role, Name: name}
	for n := 2; r.Contains(id); n++ {
		id.Name = fmt.Sprintf("%s-%d", name, n)
	}
	return id.Name
}

// List returns the revoked identities, sorted, and a channel that is closed on the next change.
func (r *RevocationList) List() (revoked []string, changed <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(maps.Keys(r.revoked)), r.changed.Wait()
}

// OnRevoke arranges for disconnect to be called when p is revoked; stop cancels that. It does not
// fire for earlier revocations, so the caller must check for those after OnRevoke returns.
func (r *RevocationList) OnRevoke(p Peer, disconnect func()) (stop func()) {
	if r == nil {
		return func() {}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.watchers == nil {
		r.watchers = map[string]map[*func()]bool{}
	}
	ids := p.RevocableIDs()
	for _, id := range ids {
		if r.watchers[id.revocationKey()] == nil {
			r.watchers[id.revocationKey()] = map[*func()]bool{}
		}
		r.watchers[id.revocationKey()][&disconnect] = true
	}
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, id := range ids {
			if delete(r.watchers[id.revocationKey()], &disconnect); len(r.watchers[id.revocationKey()]) == 0 {
				delete(r.watchers, id.revocationKey())
			}
		}
	}
}

// RevocableIDs returns the identities whose revocation would lock the peer out. For a service they
// include its host, because the host holds the service's private key, and its unique ID. For an attested
// peer they include its binding. An agent's workload is revoked with the agent.
func (p Peer) RevocableIDs() []ID {
	p.ID.Role = Role(p.Caller().Role)
	switch {
	case p.Anonymous():
		return nil
	case p.Attestation.Binding != "":
		return []ID{p.ID, {TrustDomain: p.ID.TrustDomain, Role: Binding, Name: p.Attestation.Binding}}
	case p.UID != "":
		return []ID{p.ID, {TrustDomain: p.ID.TrustDomain, Role: Host, Name: p.Host}, DeletedID(p.ID.Name, p.UID)}
	case p.Host != "":
		return []ID{p.ID, {TrustDomain: p.ID.TrustDomain, Role: Host, Name: p.Host}}
	default:
		return []ID{p.ID}
	}
}

// ParseRevocable parses an identity to revoke, given as ROLE/NAME. A bare NAME has the role Caller.
// Control-plane identities are rejected, because they cannot be revoked.
func ParseRevocable(s string) (role Role, name string, err error) {
	role, name = Caller, s
	if r, n, ok := strings.Cut(s, "/"); ok {
		role, name = Role(r), n
	}
	if !role.Known() && role != Binding || role == Control {
		return role, name, fmt.Errorf("cannot revoke an identity with role %q", role)
	}
	return role, name, CheckName(name)
}

// KindRevocation holds the revoked identities, by ROLE.NAME.
var KindRevocation = kind.New[Revocation]("revoked")

// Revocation records that an identity is permanently revoked.
type Revocation struct {
	Role   Role      `json:"role"`
	Name   string    `json:"name"`
	At     time.Time `json:"at"`
	By     string    `json:"by,omitempty"`
	Reason string    `json:"reason,omitempty"`
}
