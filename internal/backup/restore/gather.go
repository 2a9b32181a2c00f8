package restore

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/access/users"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/auditlog"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/region/peering"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// Survivors is what is known of the time since a backup, without a running control plane.
type Survivors struct {
	// RootRetired is set if the audit log shows that a root of the CA was retired.
	RootRetired bool

	// store has what could be read of the replaced store. Unless storeIsCurrent is set, it is damaged or has another
	// history, and so counts only for facts that cannot be undone, such as revocations.
	store          documents
	storeIsCurrent bool
	// wentBackFurther is set if the replaced store was itself restored, since this backup, from an earlier one.
	wentBackFurther bool

	endedTokens  map[string]time.Time
	changedUsers map[string]bool // their roles were set, or they were removed
	removedPeers map[string]bool
	hosts        map[string]fleet.Host
}

// Gather reads the survivors of a backup. Any of them may be empty or damaged. endedTokensFile is that of [users.EndedTokens].
func Gather(ctx context.Context, b *Backup, replaced store.Restorer, sealed bucket.Bucket, endedTokensFile string) (*Survivors, error) {
	s := &Survivors{
		store: documents{}, endedTokens: users.ReadEndedTokens(endedTokensFile),
		changedUsers: map[string]bool{}, removedPeers: map[string]bool{}, hosts: map[string]fleet.Host{},
	}
	intact := true
	for _, k := range comparedKinds {
		intact = readKind(ctx, replaced, k, s.store.add) && intact
	}
	lost, _ := get(s.store, service.KindRestore, service.RestoreName)
	s.wentBackFurther = lost.From != b.ID && lost.Created(b.ID)
	incarnation, sequence, err := replaced.Head(ctx)
	continuesBackup := err == nil && incarnation == b.Version.Incarnation && sequence >= b.Version.Counter
	s.storeIsCurrent = intact && continuesBackup && !s.wentBackFurther

	note := func(r audit.Record) {
		if r.Committed && !r.Time.Before(b.Time) {
			s.noteChange(r)
		}
	}
	if err := auditlog.ReadSealed(ctx, sealed, b.Time, note); err != nil {
		return nil, fmt.Errorf("cannot read the audit log: %w", err)
	}
	readKind(ctx, replaced, audit.Kind, func(d store.Document) {
		r, _ := audit.Kind.Decode(d.Body) // a corrupt one is not committed
		note(r)
	})
	for _, name := range s.store.names(service.KindHost) {
		if h, ok := get(s.store, service.KindHost, name); ok {
			s.hosts[name] = h
		}
	}
	for _, name := range s.store.names(peering.KindRemoval) {
		if region, ok := get(s.store, peering.KindRemoval, name); ok && !b.documents.has(peering.KindRemoval, name) {
			s.removedPeers[region] = true
		}
	}
	return s, ctx.Err()
}

// readKind visits the readable documents of a kind, and reports whether that is all of them. A damaged store must not
// prevent its restore.
func readKind(ctx context.Context, replaced store.Restorer, k kind.Any, visit func(store.Document)) bool {
	names, err := replaced.Names(ctx, k.String())
	intact := err == nil
	for _, name := range names {
		d, err := replaced.Get(ctx, store.Key{Kind: k.String(), Name: name})
		if err != nil {
			intact = false
			continue
		}
		visit(d)
	}
	return intact
}

// noteChange takes what it can from the audit record of a change after the backup.
func (s *Survivors) noteChange(r audit.Record) {
	user, concernsUser := strings.CutPrefix(r.Object, "user/")
	host, byHost := strings.CutPrefix(r.Actor, audit.Actor(identity.Host, ""))
	switch {
	case r.Action == "RevokeUserToken":
		s.endedTokens[r.Object] = r.Time
	case r.Action == "Logout":
		s.endedTokens[r.Credential] = r.Time
	case concernsUser && r.Action == "DeleteResource":
		s.changedUsers[user] = true
	case concernsUser && r.Action != "CreateUserToken" && !s.storeIsCurrent: // the record does not tell which roles are left
		s.changedUsers[user] = true
	case r.Action == "RemovePeer":
		s.removedPeers[r.Object] = true
	case r.Action == "RetireCA":
		s.RootRetired = true
	case r.Action == "RetireHost":
		delete(s.hosts, r.Object)
	case byHost:
		s.hosts[host] = fleet.Host{Name: host, Joined: r.Time}
	}
}
