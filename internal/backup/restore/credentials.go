package restore

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/access/enrollment"
	"github.com/fairlead-platform/fairlead/internal/access/users"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/region/peering"
)

// keepEndings applies the revocations and removals that any survivor shows.
func (a *amendment) keepEndings(s *Survivors) {
	for _, name := range a.docs.names(users.KindAccount) {
		later, _ := get(s.store, users.KindAccount, name)
		edit(a.docs, users.KindAccount, name, func(u **users.User) {
			for i, t := range (*u).Tokens {
				_, ended := s.endedTokens[t.ID]
				current, _ := findToken(later, t.ID)
				if t.Active(a.now) && (ended || current.Revoked || s.changedUsers[name]) {
					(*u).Tokens[i].Revoked = true
					a.keep("user/"+name, "token "+t.ID+" stays revoked")
				}
			}
		})
	}
	for _, name := range s.store.names(identity.KindRevocation) {
		if _, ok := get(s.store, identity.KindRevocation, name); ok && !a.docs.has(identity.KindRevocation, name) {
			a.docs.copyFrom(s.store, identity.KindRevocation, name)
		}
	}
	for _, name := range s.store.names(peering.KindRemoval) {
		if _, ok := get(s.store, peering.KindRemoval, name); ok {
			a.docs.copyFrom(s.store, peering.KindRemoval, name)
		}
	}
	for _, region := range slices.Sorted(maps.Keys(s.removedPeers)) {
		a.removePeer(region)
	}
}

// findToken returns one of the tokens of u, which may be nil.
func findToken(u *users.User, id string) (users.Token, bool) {
	for _, t := range cmp.Or(u, &users.User{}).Tokens {
		if t.ID == id {
			return t, true
		}
	}
	return users.Token{}, false
}

// removePeer leaves the documents as [peering.Manager.RemovePeer] would.
func (a *amendment) removePeer(region string) {
	if a.docs.has(peering.KindPeer, region) {
		a.keep("peer/"+region, "stays removed")
	}
	for _, k := range []kind.Any{peering.KindPeer, peering.KindState, peering.KindView} {
		for _, name := range a.docs.names(k) {
			if name == region || strings.HasPrefix(name, region+"/") {
				a.docs.remove(k, name)
			}
		}
	}
	for _, id := range a.docs.names(peering.KindToken) {
		if token, _ := get(a.docs, peering.KindToken, id); token.Region == region {
			a.docs.remove(peering.KindToken, id)
		}
	}
	for _, name := range a.docs.names(peering.KindExport) {
		a.limitExport(name, func(to string) bool { return to != region })
	}
}

// limitExport removes the regions that are not allowed from an export, and the export if none is left. It reports a change.
func (a *amendment) limitExport(name string, allowed func(region string) bool) bool {
	left := 0
	changed := edit(a.docs, peering.KindExport, name, func(e *resource.Record[*pb.ExportSpec]) {
		e.Spec.To = slices.DeleteFunc(e.Spec.To, func(region string) bool { return !allowed(region) })
		left = len(e.Spec.To)
	})
	if changed && left == 0 {
		a.docs.remove(peering.KindExport, name)
	}
	return changed
}

func (a *amendment) narrowExports(later documents) {
	for _, name := range a.docs.names(peering.KindExport) {
		current, _ := get(later, peering.KindExport, name)
		if a.limitExport(name, func(region string) bool { return slices.Contains(current.Spec.GetTo(), region) }) {
			a.keep("export/"+name, "stays withdrawn from the regions that it has left")
		}
	}
}

// narrowInvitations removes the join tokens and peering tokens that later does not have unchanged. They may have been used.
func (a *amendment) narrowInvitations(later documents) {
	for _, k := range []kind.Any{enrollment.KindToken, peering.KindToken} {
		for _, id := range a.docs.names(k) {
			if !slices.Equal(a.docs[k.String()][id].Body, later[k.String()][id].Body) {
				a.docs.remove(k, id)
			}
		}
	}
}

// narrowUsers leaves each user only the roles, groups and tokens that later has too.
func (a *amendment) narrowUsers(later documents) {
	for _, name := range a.docs.names(users.KindAccount) {
		current, exists := get(later, users.KindAccount, name)
		if !exists {
			a.docs.remove(users.KindAccount, name)
			a.docs.remove(recordOf("user"), name)
			a.keep("user/"+name, "stays removed")
			continue
		}
		edit(a.docs, users.KindAccount, name, func(record **users.User) {
			u := *record
			for i, t := range u.Tokens {
				if _, listed := findToken(current, t.ID); !listed && t.Active(a.now) {
					u.Tokens[i].Revoked = true
				}
			}
			if grants, narrowed := commonGrants(u.Grants, current.Grants); narrowed {
				u.Grants = grants
				a.keep("user/"+name, "keeps only "+grants.String())
			}
			u.Groups = common(u.Groups, current.Groups)
			u.Subject, u.UsedIDTokens = current.Subject, current.UsedIDTokens
		})
	}
}

// narrowOIDC leaves each group only the roles that later gives it too. Two providers cannot be compared, so later's wins.
func (a *amendment) narrowOIDC(later documents) {
	for _, name := range a.docs.names(users.KindOIDC) {
		restored, _ := get(a.docs, users.KindOIDC, name)
		current, exists := get(later, users.KindOIDC, name)
		if !exists {
			a.docs.remove(users.KindOIDC, name)
			a.keep("oidc-provider", "stays removed")
			continue
		}
		restored = cmp.Or(restored, &users.OIDC{})
		if restored.ID != current.ID || !reflect.DeepEqual(restored.Provider, current.Provider) {
			a.keep("oidc-provider", "keeps its later settings")
		}
		current.SessionTTL = min(current.SessionTTL, cmp.Or(restored.SessionTTL, current.SessionTTL))
		for _, group := range slices.Sorted(maps.Keys(restored.Groups)) {
			grants, narrowed := commonGrants(restored.Groups[group], current.Groups[group])
			if narrowed {
				a.keep("group/"+group, "keeps only "+grants.String())
			}
			restored.Groups[group] = grants
			if len(grants) == 0 {
				delete(restored.Groups, group)
			}
		}
		current.Groups = restored.Groups
		put(a.docs, users.KindOIDC, name, current)
	}
}

// unvouched lists the valid tokens and the peers of which the replaced store has no record.
func (a *amendment) unvouched(s *Survivors) (trusted []backupfile.Trust) {
	for _, name := range a.docs.names(users.KindAccount) {
		u, _ := get(a.docs, users.KindAccount, name)
		later, _ := get(s.store, users.KindAccount, name)
		for _, t := range cmp.Or(u, &users.User{}).Tokens {
			if _, listed := findToken(later, t.ID); t.Active(a.now) && !listed {
				trusted = append(trusted, backupfile.Trust{Kind: backupfile.TrustedToken, Name: t.ID, User: name})
			}
		}
	}
	for _, region := range a.docs.names(peering.KindPeer) {
		if !s.store.has(peering.KindPeer, region) {
			trusted = append(trusted, backupfile.Trust{Kind: backupfile.TrustedPeer, Name: region})
		}
	}
	return trusted
}
