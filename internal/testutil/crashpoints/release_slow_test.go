//go:build integration && slow

package crashpoints_test

import "testing"

func TestCrashpoints_ReleaseFailures(t *testing.T) {
	runSinglesAndSample(t, releaseFailureOperations())
}
