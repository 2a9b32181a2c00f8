package https

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/caddyserver/certmagic"
	"golang.org/x/sync/singleflight"
	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

const (
	// A gateway holds a lock for as long as it retries an order, so the others ask less and less often.
	minLockPoll, maxLockPoll = 500 * time.Millisecond, 30 * time.Second

	lockRenewInterval = 8 * time.Second // the control plane's leases last 30s
)

// ACMEStorage is a [certmagic.Storage] in the control plane. Its locks are leases, which expire if the
// gateway crashes. Losing a lease can cause a duplicate order, but no inconsistency.
type ACMEStorage struct {
	client     pb.ACMEStorageServiceClient
	challenges singleflight.Group
	held       sync.Map // lock name to *lease
}

type lease struct {
	holder   string
	cancel   context.CancelFunc
	renewing sync.WaitGroup
}

// NewACMEStorage returns a Storage that calls the control plane through conn.
func NewACMEStorage(conn grpc.ClientConnInterface) *ACMEStorage {
	return &ACMEStorage{client: pb.NewACMEStorageServiceClient(conn)}
}

// Load returns the value of key, or [fs.ErrNotExist].
func (s *ACMEStorage) Load(ctx context.Context, key string) ([]byte, error) {
	if !strings.Contains(key, "/challenge_tokens/") {
		return s.load(ctx, key)
	}
	// Anonymous clients can trigger these lookups, so each host name gets one call at a time.
	value, err, _ := s.challenges.Do(key, func() (any, error) {
		return s.load(context.WithoutCancel(ctx), key)
	})
	return value.([]byte), err
}

func (s *ACMEStorage) load(ctx context.Context, key string) ([]byte, error) {
	resp, err := s.client.LoadItem(ctx, &pb.LoadItemRequest{Key: key})
	return resp.GetValue(), storageError(err)
}

// Store creates or replaces the value of key.
func (s *ACMEStorage) Store(ctx context.Context, key string, value []byte) error {
	_, err := s.client.StoreItem(ctx, &pb.StoreItemRequest{Key: key, Value: value})
	return storageError(err)
}

// Delete removes key and the keys below it.
func (s *ACMEStorage) Delete(ctx context.Context, key string) error {
	keys, err := s.List(ctx, key, true)
	if err != nil {
		return err
	}
	for _, key := range append(keys, key) {
		if _, err := s.client.DeleteItem(ctx, &pb.DeleteItemRequest{Key: key}); err != nil {
			return storageError(err)
		}
	}
	return nil
}

// Exists reports whether key can be loaded.
func (s *ACMEStorage) Exists(ctx context.Context, key string) bool {
	_, err := s.load(ctx, key)
	return err == nil
}

// Stat returns the size of key's value.
func (s *ACMEStorage) Stat(ctx context.Context, key string) (certmagic.KeyInfo, error) {
	value, err := s.load(ctx, key)
	return certmagic.KeyInfo{Key: key, Size: int64(len(value)), IsTerminal: true}, err
}

// List returns the keys below dir or, unless recursive is set, only its direct children.
func (s *ACMEStorage) List(ctx context.Context, dir string, recursive bool) ([]string, error) {
	prefix := dir + "/"
	resp, err := s.client.ListItems(ctx, &pb.ListItemsRequest{Prefix: prefix})
	keys := resp.GetKeys()
	if !recursive {
		for i, key := range keys {
			child, _, _ := strings.Cut(strings.TrimPrefix(key, prefix), "/")
			keys[i] = prefix + child
		}
	}
	return slices.Compact(keys), storageError(err)
}

// Lock waits for a lock, and then renews its lease until Unlock is called.
func (s *ACMEStorage) Lock(ctx context.Context, name string) error {
	req := &pb.AcquireLockRequest{Name: name, Holder: rand.Text()}
	renewCtx, cancel := context.WithCancel(context.Background())
	l := &lease{holder: req.Holder, cancel: cancel}
	if err := s.acquire(ctx, req, l); err != nil {
		cancel()
		s.held.CompareAndDelete(name, l)
		return err
	}
	l.renewing.Go(func() {
		for retry.Sleep(renewCtx, lockRenewInterval) {
			_, _ = s.client.AcquireLock(renewCtx, req) // retried at the next interval
		}
	})
	return nil
}

// acquire waits until l holds the lock, first within this process and then in the cluster.
func (s *ACMEStorage) acquire(ctx context.Context, req *pb.AcquireLockRequest, l *lease) error {
	poll := retry.Backoff{Initial: minLockPoll, Max: maxLockPoll, Jitter: retry.EqualJitter}
	for {
		if holder, _ := s.held.LoadOrStore(req.Name, l); holder == l {
			if resp, err := s.client.AcquireLock(ctx, req); err != nil || resp.GetAcquired() {
				return storageError(err)
			}
		}
		if !poll.Sleep(ctx) {
			return fmt.Errorf("cannot lock %s: %w", req.Name, ctx.Err())
		}
	}
}

// Unlock releases a lock. If it fails, the lock is released when its lease expires.
func (s *ACMEStorage) Unlock(ctx context.Context, name string) error {
	value, ok := s.held.LoadAndDelete(name)
	if !ok {
		return fmt.Errorf("cannot unlock %s: not locked", name)
	}
	l := value.(*lease)
	l.cancel()
	l.renewing.Wait()
	_, err := s.client.ReleaseLock(ctx, &pb.ReleaseLockRequest{Name: name, Holder: l.holder})
	return storageError(err)
}

func storageError(err error) error {
	if err == nil {
		return nil
	}
	if err = errcode.FromGRPC(err); errors.Is(err, errcode.NotFound) {
		return fs.ErrNotExist
	}
	return fmt.Errorf("cannot use the control plane's certificate storage: %w", err)
}
