package cachefile

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// Clients measure the age of a cache from ModTime, so one in the future would never become stale.
func TestLoad_LimitsTimeFromWrongClock(t *testing.T) {
	f, path, ahead := Format{Magic: "test", Version: 1}, filepath.Join(t.TempDir(), "cache"), time.Now().Add(11*24*time.Hour)
	if err := errors.Join(os.WriteFile(path, f.AddHeader([]byte("1")), 0o600), os.Chtimes(path, ahead, ahead)); err != nil {
		t.Fatal(err)
	}
	if got := f.Load(path, new(int)); !got.Found || got.ModTime.After(time.Now()) {
		t.Errorf("Load = %+v, want a time that has passed", got)
	}
}
