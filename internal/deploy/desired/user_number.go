package desired

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"strconv"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// preferredNumbers are used first, because a host in a user namespace may lack the IDs for the others.
const preferredNumbers = 4096

// allocateUserNumber reserves a number for a new workload in tx. A creator who has used the name before
// gets the same number again, and so the same files.
func (w *Writer) allocateUserNumber(ctx context.Context, tx *records.Tx, name, creator string) (workload.UserNumber, error) {
	cluster, _, found, err := records.Get(ctx, w.Store, service.KindUserNumber, service.UserNumberCluster)
	if err != nil {
		return workload.UserNumber{}, err
	} else if !found {
		cluster.ID = rand.Text()
		records.Put(tx, service.KindUserNumber, service.UserNumberCluster, 0, cluster)
	}
	// Unlike a counter, a hash gives a workload that a restore has lost its number again, and does not
	// hand that number to the next one.
	hash := sha256.Sum256([]byte(cluster.ID + "/" + name + "/" + creator))
	start := binary.BigEndian.Uint32(hash[:]) % preferredNumbers
	isAdmin := identity.PeerFromContext(ctx).Grants().Allow(rbac.ManageUsers, rbac.Object{})
	// Only if no number is unused does one pass from a deleted workload to another.
	for _, mayReuse := range []func(service.UserNumberHolder) bool{
		func(service.UserNumberHolder) bool { return false },
		func(h service.UserNumberHolder) bool { return h.Creator == creator },
		func(service.UserNumberHolder) bool { return isAdmin },
	} {
		for i := range uint32(workload.UserNumbers) {
			n := (start + i) % workload.UserNumbers
			holder, version, taken, err := records.Get(ctx, w.Store, service.KindUserNumber, strconv.Itoa(int(n)))
			if errors.Is(err, errcode.NeedsOperator) { // unreadable, so it may be anyone's
				continue
			}
			want := service.UserNumberHolder{Workload: name, Creator: creator, ID: cmp.Or(holder.ID, hex.EncodeToString(hash[16:]))}
			if err == nil && taken && holder != want && mayReuse(holder) {
				var source string
				source, err = ownership.Owner(ctx, w.Store, holder.Workload)
				taken = source != ""
			}
			if err != nil || !taken || holder == want {
				records.Put(tx, service.KindUserNumber, strconv.Itoa(int(n)), version, want)
				return workload.UserNumber{Holder: want.ID, Index: n}, err
			}
		}
	}
	return workload.UserNumber{}, errcode.New(errcode.Exhausted, "delete a workload that you created, or ask an administrator to deploy this one",
		"cannot give %s user IDs: all %d sets belong to other workloads, or to deleted ones that %s did not create",
		name, workload.UserNumbers, cmp.Or(creator, "you"))
}

// withWorkloadUID completes the number of a workload that is new, or that an earlier release created.
func withWorkloadUID(n workload.UserNumber) workload.UserNumber {
	if n.WorkloadUID == "" {
		n.WorkloadUID = rand.Text()
	}
	return n
}
