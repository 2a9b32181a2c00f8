package sourcedir

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"testing"
)

func TestWalkTree_ContinuesIfAFileReplacesADirectory(t *testing.T) {
	root, err := os.OpenRoot(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	if err := errors.Join(root.Mkdir("a", 0o700), root.WriteFile("b", nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	var visited []string
	err = WalkTree(t.Context(), root, func(_ *os.Root, path string, _ fs.FileInfo) error {
		visited = append(visited, path)
		if path == "./a" {
			return errors.Join(root.Remove("a"), root.WriteFile("a", nil, 0o600))
		}
		return nil
	})
	if want := []string{".", "./a", "./b"}; err != nil || !slices.Equal(visited, want) {
		t.Errorf("visited %v, %v; want %v", visited, err, want)
	}
}
