//go:build cloud

package regionsignal

import (
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/s3test"
)

func TestLocation_SeaweedFS(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	server := s3test.Start(t)
	server.CreateBucket(t, "signals", false)
	// The first write to a SeaweedFS bucket can take longer than writeTimeout.
	_, err := server.Client.PutObject(t.Context(), &s3.PutObjectInput{Bucket: new("signals"), Key: new("first"), Body: strings.NewReader("x")})
	check(t, err)
	testLocation(t, server.URL("signals/prod/signal"), true)
	wantProblems(t, Read(t.Context(), newKey(server.URL("absent/signal")).SignalSources), Unreadable)
}
