package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/access/users"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/auditlog"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// keepLaterFacts applies what the replaced store, this replica's disk and the audit log know of the time since the backup:
// tokens and peers stay revoked, and the hosts and gateways that have joined stay members. It sets r.Trusted.
func (r *Restore) keepLaterFacts(ctx context.Context, t Target, b bucket.Bucket) error {
	endings, hosts, rootRetired := users.ReadEndings(t.EndedTokensFile), map[string]fleet.Host{}, false
	note := func(a audit.Record) {
		if !a.Committed || a.Time.Before(r.Time) {
			return
		}
		endings.Add(a)
		switch host, isHost := strings.CutPrefix(a.Actor, audit.Actor(identity.Host, "")); {
		case a.Action == "RemovePeer":
			r.removedPeers[a.Object] = true
		case a.Action == "RetireCA":
			rootRetired = true
		case a.Action == "RetireHost":
			delete(hosts, a.Object)
		case isHost:
			hosts[host] = fleet.Host{Name: host, Joined: a.Time}
		}
	}
	if err := auditlog.ReadSealed(ctx, b, r.Time, note); err != nil {
		return fmt.Errorf("cannot read the audit log: %w", err)
	}
	for _, name := range replacedNames(ctx, t, audit.Kind.Name) {
		a, _, _, _ := records.Get(ctx, t.Store, audit.Kind, name) // a damaged store must not prevent its restore
		note(a)
	}
	for _, name := range replacedNames(ctx, t, service.KindHost.Name) {
		if h, _, _, err := records.Get(ctx, t.Store, service.KindHost, name); err == nil {
			hosts[name] = h
		}
	}

	r.amended, r.Trusted = nil, nil
	for name, h := range hosts {
		if key := records.Key(service.KindHost, name); !r.members[key] && !h.Retired && key.Validate() == nil {
			body, _ := json.Marshal(h) // cannot fail
			r.amended = append(r.amended, store.Document{Key: key, Body: body})
		}
	}
	for _, name := range replacedNames(ctx, t, service.KindGateway.Name) {
		key := records.Key(service.KindGateway, name)
		if g, _, found, err := records.Get(ctx, t.Store, service.KindGateway, name); found && err == nil && !r.members[key] {
			g.Serving, g.Persisted = view.Version{}, view.Version{} // the restored store will reuse these versions
			body, _ := json.Marshal(g)                              // cannot fail
			r.amended = append(r.amended, store.Document{Key: key, Body: body})
		}
	}
	for _, d := range r.accounts {
		next, unconfirmed := endings.Apply(ctx, d, t.Store)
		if !bytes.Equal(next.Body, d.Body) {
			r.amended = append(r.amended, next)
		}
		for _, id := range unconfirmed {
			r.Trusted = append(r.Trusted, backupfile.Trust{Kind: backupfile.TrustedToken, Name: id, User: d.Name})
		}
	}
	for _, key := range r.peers {
		if _, err := t.Store.Get(ctx, key); err != nil && !r.removedPeers[key.Name] {
			r.Trusted = append(r.Trusted, backupfile.Trust{Kind: backupfile.TrustedPeer, Name: key.Name})
		}
	}
	if len(replacedNames(ctx, t, leader.Kind.Name)) > 0 {
		return nil // it has any later rotation
	}
	return r.listRoots(t.CADir, rootRetired)
}

// listRoots adds the roots that the CA directory trusts to r.Trusted. retired says that one was retired after the backup.
func (r *Restore) listRoots(dir string, retired bool) error {
	ca, err := identity.OpenCA(dir, identity.CAOptions{Shared: true})
	if err != nil {
		return err
	}
	roots, oldest := ca.Roots(), 0
	if roots.Phase() == identity.Reissuing {
		oldest = 1
	}
	for i, root := range roots.Trusted {
		r.Trusted = append(r.Trusted, backupfile.Trust{
			Kind: backupfile.TrustedRoot, Name: credential.Fingerprint(root), Retired: retired && i == oldest && roots.Version == r.ca.Version,
		})
	}
	return ca.Close()
}
