package api

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

// serverFor serves the API to a user with the grants, over HTTP/2.
func (w *fixture) serverFor(grants ...rbac.Grant) (*http.Client, string) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		w.ServeHTTP(rw, r.WithContext(asUser(r.Context(), grants...)))
	}))
	server.EnableHTTP2 = true
	server.StartTLS()
	w.t.Cleanup(server.Close)
	return server.Client(), server.URL
}

func TestArtifacts_DigestDoesNotGiveAccess(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	admin, bob := w.services, fairleadv1connect.NewServiceAPIServiceClient(w.serverFor(payDeployer, rbac.Grant{Role: rbac.Viewer}))
	type client = fairleadv1connect.ServiceAPIServiceClient
	digest := func(content string) string { return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(content))) }
	upload := func(c client, claimed, sent string) error {
		stream, err := c.UploadArtifact(w.ctx)
		if err != nil {
			return err
		}
		header := &pb.ArtifactHeader{Digest: digest(claimed), Size: int64(len(sent))}
		_ = stream.Send(&pb.UploadArtifactRequest{Part: &pb.UploadArtifactRequest_Header{Header: header}})
		_ = stream.Send(&pb.UploadArtifactRequest{Part: &pb.UploadArtifactRequest_Chunk{Chunk: []byte(sent)}})
		_, err = stream.CloseAndReceive()
		return err
	}
	services := 0
	expect := func(what string, template *pb.Template, digest string, want bool) {
		t.Helper()
		has, err := bob.HasArtifact(w.ctx, &pb.HasArtifactRequest{Digest: digest, Others: []string{digest}})
		if err != nil || has.GetPresent() != want || (len(has.GetMissing()) == 0) != want {
			t.Errorf("%s: HasArtifact = %v, %v", what, has, err)
		}
		services++
		if _, err := bob.Deploy(w.ctx, &pb.DeployRequest{Service: fmt.Sprint("pay-", services), Template: template}); (err == nil) != want {
			t.Errorf("%s: Deploy: %v", what, err)
		}
	}
	program := func(content string) *pb.Template {
		return &pb.Template{Command: []string{"app"}, Artifact: digest(content)}
	}
	for _, name := range []string{"shop", "pay-api"} {
		if err := upload(admin, name, name); err != nil {
			t.Fatal(err)
		}
		w.mustDeploy(&pb.DeployRequest{Service: name, Template: program(name)})
	}
	expect("the team's program", program("pay-api"), digest("pay-api"), true)
	expect("another team's program", program("shop"), digest("shop"), false)

	config := fmt.Sprintf(`{"rootfs":{"diff_ids":[%q]}}`, digest("shop"))
	manifest := fmt.Sprintf(`{"config":{"digest":%q},"layers":[{"digest":%q}]}`, digest(config), digest("shop"))
	for _, content := range []string{config, manifest} {
		if err := upload(bob, content, content); err != nil {
			t.Fatal(err)
		}
	}
	image := &pb.Template{Container: &pb.Container{Image: workload.UploadedImage(digest(manifest))}}
	expect("as a layer", image, digest("shop"), false)

	if upload(bob, "shop", "fake") == nil {
		t.Error("a false upload succeeded")
	}
	expect("after a false upload", program("shop"), digest("shop"), false)
	if err := upload(bob, "shop", "shop"); err != nil {
		t.Fatal(err)
	}
	expect("after an upload", image, digest("shop"), true)
}
