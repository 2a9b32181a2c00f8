package faultrun

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"

	"connectrpc.com/connect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/postgres"
	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
)

// The service and the annotation that an apiRegister uses.
const registerService, registerAnnotation = "register", "value"

// apiRegister is an annotation of a service, accessed through the public API of one replica. Its
// version is the service's generation.
type apiRegister struct {
	api fairleadv1connect.ServiceAPIServiceClient
}

// newAPIRecorder creates the register's service, and returns a recorder with two clients of each replica.
func newAPIRecorder(ctx context.Context, c *clustertest.Cluster, seed uint64) (*recorder, error) {
	r := &recorder{name: "api", period: 400 * time.Millisecond, seed: seed}
	var client apiRegister
	for _, replica := range c.Controls {
		client = apiRegister{fairleadv1connect.NewServiceAPIServiceClient(replica.API())}
		r.clients = append(r.clients, client, client)
	}
	if _, err := client.deploy(ctx, 0, initialValue); err != nil {
		return nil, fmt.Errorf("cannot create service %s: %w", registerService, err)
	}
	return r, nil
}

func (r apiRegister) read(ctx context.Context) (versioned, error) {
	ctx, call := connect.NewClientContext(ctx)
	resp, err := r.api.GetService(ctx, &pb.GetServiceRequest{Service: registerService})
	if err != nil {
		return versioned{}, err
	}
	if call.ResponseHeader().Get(rpcauth.StaleHeader) != "" {
		return versioned{}, errors.New("the leader answered without the store")
	}
	s := resp.GetService()
	return versioned{s.GetAnnotations()[registerAnnotation], uint64(s.GetGeneration())}, nil
}

func (r apiRegister) write(ctx context.Context, version uint64, value string) outcome {
	switch _, err := r.deploy(ctx, version, value); {
	case err == nil:
		return succeeded
	case errcode.CodeOf(errcode.FromConnect(err)) == errcode.Conflict:
		return conflicted
	}
	return indeterminate
}

func (r apiRegister) deploy(ctx context.Context, generation uint64, value string) (*pb.DeployResponse, error) {
	return r.api.Deploy(ctx, &pb.DeployRequest{
		Service: registerService, ExpectedGeneration: int32(generation), Instances: 3,
		Template:    &pb.Template{Command: []string{"/bin/true"}},
		Annotations: map[string]string{registerAnnotation: value},
	})
}

var registerKey = store.Key{Kind: "register", Name: "faultrun"}

// storeRegister is a document in the replicas' store, accessed through a store client of its own.
type storeRegister struct{ store store.Store }

// newStoreRecorder creates the register's document, and returns a recorder with three clients. They
// are closed when ctx is done.
func newStoreRecorder(ctx context.Context, c *clustertest.Cluster, seed uint64) (*recorder, error) {
	r := &recorder{name: "store", period: 100 * time.Millisecond, seed: seed}
	var client storeRegister
	for range 3 {
		s, err := postgres.Open(ctx, postgres.Options{URL: c.Database.URL})
		if err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, func() { _ = s.Close() })
		client = storeRegister{s}
		r.clients = append(r.clients, client)
	}
	if err := client.apply(ctx, 0, initialValue); err != nil {
		return nil, fmt.Errorf("cannot create %s: %w", registerKey, err)
	}
	return r, nil
}

func (r storeRegister) read(ctx context.Context) (got versioned, err error) {
	doc, err := r.store.Get(ctx, registerKey)
	if err != nil {
		return versioned{}, err
	}
	got.version = doc.Version
	err = json.Unmarshal(doc.Body, &got.value)
	return got, err
}

func (r storeRegister) write(ctx context.Context, version uint64, value string) outcome {
	switch err := r.apply(ctx, version, value); {
	case err == nil:
		return succeeded
	case errors.Is(err, store.ErrUnknown):
		return indeterminate
	case store.AsConflict(err) != nil:
		return conflicted
	}
	return rejected
}

func (r storeRegister) apply(ctx context.Context, version uint64, value string) error {
	write := store.Write{Key: registerKey, Expect: version, Body: []byte(strconv.Quote(value))}
	_, err := r.store.Apply(ctx, store.Transaction{ID: rand.Text(), Writes: []store.Write{write}})
	return err
}
