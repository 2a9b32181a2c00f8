package project

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

const defaultRuby = "4.0"

// goRecipe builds the main package at the top, or else those in cmd. Each is in bin, where a Procfile expects it.
func goRecipe(d *directory) (Recipe, error) {
	var mains []string
	for _, file := range slices.Concat(d.glob("*.go"), d.glob("cmd/*/*.go")) {
		dir := "./" + strings.TrimSuffix(path.Dir(file), ".")
		if !slices.Contains(mains, dir) && find(`(?m)^(func main\(\))`, d.read(file)) != "" && !strings.Contains(d.read(file), "//go:build ignore") {
			mains = append(mains, dir)
		}
	}
	command := d.procfile.Web
	switch {
	case len(mains) == 0:
		return Recipe{}, errcode.New(errcode.Invalid, "put the server at the top or in cmd/NAME, or add a Dockerfile", "this is a Go project, but it has no main package")
	case command != "":
	case mains[0] == "./":
		command = path.Base(find(`(?m)^module\s+"?([\w./~-]+?)(?:/v\d+)?"?\s*(?://.*)?$`, d.read("go.mod")))
	case len(mains) == 1:
		command = path.Base(mains[0])
	default:
		return Recipe{}, noWebCommand("Go", "keep one program in cmd")
	}
	text := goDockerfile(cmp.Or(find(`(?m)^go (1\.\d+)`, d.read("go.mod")), "1"), mains, command)
	return Recipe{Name: "Go", Dockerfile: text, Ignore: []string{"bin"}}, nil
}

func rubyRecipe(d *directory) (Recipe, error) {
	recipe := Recipe{Name: "Ruby", Ignore: []string{".bundle", "vendor/bundle", "log/*", "tmp/*"}}
	isRails, command := d.has("bin/rails"), d.procfile.Web
	gems := d.read("Gemfile") + d.read("Gemfile.lock")
	switch {
	case command != "":
	case isRails:
		command = "bundle exec rails server --binding 0.0.0.0 --port $PORT"
	case d.has("config.ru") && strings.Contains(gems, "puma"):
		command = "bundle exec puma --port $PORT"
	case d.has("config.ru"):
		command = "bundle exec rackup --host 0.0.0.0 --port $PORT"
	default:
		return Recipe{}, noWebCommand("Ruby", "add a config.ru")
	}
	if isRails {
		recipe.Name = "Rails"
		recipe.Ignore = append(recipe.Ignore, "storage/*")
	}
	const version = `(\d\.\d+(?:\.\d+)?)`
	recipe.Dockerfile = rubyDockerfile(rubyValues{
		Version: cmp.Or(find(version, d.read(".ruby-version")), find(`(?m)^ruby ['"]`+version, d.read("Gemfile")), defaultRuby),
		Command: command,
		Assets:  isRails && find(`(propshaft|sprockets)`, gems) != "",
		SQLite:  isRails && strings.Contains(d.read("config/database.yml"), "adapter: sqlite3"),
	})
	return recipe, nil
}

func staticRecipe(d *directory) (Recipe, error) {
	root := "."
	if !d.has("index.html") {
		root = "public"
	}
	ignore := []string{"**/.*", "!.well-known", "!public/.well-known", "Dockerfile", "Procfile"}
	return Recipe{Name: "static", Dockerfile: staticDockerfile(root), Ignore: ignore, ServesFiles: true}, nil
}
