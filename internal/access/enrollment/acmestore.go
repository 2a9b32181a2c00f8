package enrollment

import (
	"context"
	"crypto/tls"
	"errors"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/store"
)

const (
	maxValueBytes = 32 << 10
	maxKeyBytes   = 500
	leaseDuration = 30 * time.Second
	// challengeLifetime is how long a challenge is kept if its gateway does not delete it.
	challengeLifetime = time.Hour
)

// ACMEStore keeps the ACME accounts, challenges, certificates and locks that gateways share. All of its state is
// in the store. Values are encrypted, and their size and number are limited.
type ACMEStore struct {
	pb.UnimplementedACMEStorageServiceServer
	keys  *keyring.Keyring
	table acmeTable
}

// NewACMEStore returns an ACMEStore that encrypts values with keys.
func NewACMEStore(st store.Store, keys *keyring.Keyring) *ACMEStore {
	return &ACMEStore{keys: keys, table: acmeTable{store: st, limit: maxRecords}}
}

// LoadItem returns a value. One that was encrypted with a replaced key counts as missing, so that
// gateways store it again.
func (s *ACMEStore) LoadItem(ctx context.Context, req *pb.LoadItemRequest) (*pb.LoadItemResponse, error) {
	r, _, err := s.table.get(ctx, kindItem, req.GetKey())
	if err == nil {
		if value, err := s.keys.Open(r.Sealed, associatedData(req.GetKey())); err == nil {
			return &pb.LoadItemResponse{Value: value}, nil
		}
		err = s.keys.Check(ctx)
	}
	if err == nil {
		err = errcode.New(errcode.NotFound, "", "%s not found", req.GetKey())
	}
	return nil, errcode.ToGRPC(err)
}

// StoreItem creates or replaces a value.
func (s *ACMEStore) StoreItem(ctx context.Context, req *pb.StoreItemRequest) (*pb.StoreItemResponse, error) {
	key, value := req.GetKey(), req.GetValue()
	if len(value) > maxValueBytes {
		return nil, errcode.ToGRPC(errcode.New(errcode.Invalid, "", "the value exceeds %d bytes", maxValueBytes))
	}
	sealed, err := s.keys.Seal(ctx, value, associatedData(key))
	if err == nil {
		_, err = s.table.replaceIf(ctx, kindItem, key, always, &acmeRecord{Sealed: sealed, Expires: expiry(key, value)})
	}
	return &pb.StoreItemResponse{}, errcode.ToGRPC(err)
}

func associatedData(key string) []byte { return []byte(kindItem.Name + "/" + key) }

func always(acmeRecord) bool { return true }

// expiry returns when a challenge or certificate can be deleted, and zero for other values.
func expiry(key string, value []byte) time.Time {
	if strings.Contains(key, "/challenge_tokens/") {
		return time.Now().Add(challengeLifetime)
	}
	if cert, err := tls.X509KeyPair(value, value); err == nil {
		return cert.Leaf.NotAfter
	}
	return time.Time{}
}

// DeleteItem deletes a value if it exists.
func (s *ACMEStore) DeleteItem(ctx context.Context, req *pb.DeleteItemRequest) (*pb.DeleteItemResponse, error) {
	_, err := s.table.replaceIf(ctx, kindItem, req.GetKey(), always, nil)
	return &pb.DeleteItemResponse{}, errcode.ToGRPC(err)
}

// DeleteCertificate deletes the certificates of a host name, whichever authorities have issued them.
func (s *ACMEStore) DeleteCertificate(ctx context.Context, host string) error {
	return s.table.scan(ctx, kindItem, "certificates/", func(d store.Document) (err error) {
		if strings.HasSuffix(d.Name, "/"+host) {
			_, err = s.table.replaceIf(ctx, kindItem, d.Name, always, nil)
		}
		return err
	})
}

// ListItems returns the keys that have a prefix.
func (s *ACMEStore) ListItems(ctx context.Context, req *pb.ListItemsRequest) (*pb.ListItemsResponse, error) {
	resp := &pb.ListItemsResponse{}
	err := s.table.scan(ctx, kindItem, req.GetPrefix(), func(d store.Document) error {
		resp.Keys = append(resp.Keys, d.Name)
		return nil
	})
	return resp, errcode.ToGRPC(err)
}

// AcquireLock takes a lock that is free or expired, or extends the caller's lease.
func (s *ACMEStore) AcquireLock(ctx context.Context, req *pb.AcquireLockRequest) (*pb.AcquireLockResponse, error) {
	lease := &acmeRecord{Holder: holder(ctx, req.GetHolder()), Expires: time.Now().Add(leaseDuration)}
	available := func(r acmeRecord) bool {
		clockWasAhead := time.Until(r.Expires) > 2*leaseDuration
		return r.Holder == "" || r.Holder == lease.Holder || r.expired() || clockWasAhead
	}
	acquired, err := s.table.replaceIf(ctx, kindLock, req.GetName(), available, lease)
	return &pb.AcquireLockResponse{Acquired: acquired}, errcode.ToGRPC(err)
}

// ReleaseLock releases a lock if the caller holds it.
func (s *ACMEStore) ReleaseLock(ctx context.Context, req *pb.ReleaseLockRequest) (*pb.ReleaseLockResponse, error) {
	held := func(r acmeRecord) bool { return r.Holder == holder(ctx, req.GetHolder()) }
	_, err := s.table.replaceIf(ctx, kindLock, req.GetName(), held, nil)
	return &pb.ReleaseLockResponse{}, errcode.ToGRPC(err)
}

// holder qualifies id with the authenticated gateway, so that one gateway cannot act for another.
func holder(ctx context.Context, id string) string {
	return identity.PeerFromContext(ctx).ID.Name + "/" + id
}

// Maintain deletes expired certificates, and the challenges and locks of crashed gateways.
func (s *ACMEStore) Maintain(ctx context.Context) error {
	prune := func(k kind.Of[acmeRecord]) error {
		return s.table.scan(ctx, k, "", func(d store.Document) (err error) {
			if r, corrupt := k.Decode(d.Body); corrupt == nil && r.expired() {
				_, err = s.table.replaceIf(ctx, k, d.Name, acmeRecord.expired, nil)
			}
			return err
		})
	}
	return errors.Join(prune(kindItem), prune(kindLock))
}
