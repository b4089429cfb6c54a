package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Outside the files that build the command tree, two kinds of function take a *cli.Command: an action,
// which only the tree calls, and a parser, which has neither a context nor the shell and so does no work.
func TestFlags_AreReadOnlyByActionsAndParsers(t *testing.T) {
	t.Parallel()
	const command = "*cli.Command"
	treeFiles := []string{"commands.go", "repeated_flags.go"}
	files, err := filepath.Glob("*.go")
	require.NoError(t, err)
	var actions []string
	called := map[string]bool{} // the methods that receive a cmd
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") || slices.Contains(treeFiles, name) {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		for node := range ast.Preorder(file) {
			switch node := node.(type) {
			case *ast.StructType:
				assert.NotContains(t, types.ExprString(node), "cli.", "%s: store the values of the flags", name)
			case *ast.CallExpr:
				if method, ok := node.Fun.(*ast.SelectorExpr); ok && len(node.Args) == 2 && types.ExprString(node.Args[1]) == "cmd" {
					called[method.Sel.Name] = true
				}
			case *ast.FuncDecl:
				var params []string
				for _, field := range node.Type.Params.List {
					params = append(params, types.ExprString(field.Type))
				}
				switch {
				case !slices.Contains(params, command):
				case slices.Equal(params, []string{"context.Context", command}):
					actions = append(actions, node.Name.Name)
				case node.Recv != nil, slices.Contains(params, "context.Context"), slices.Contains(params, "*shell"):
					assert.Fail(t, "pass the values of the flags instead of the command", "%s: %s", name, node.Name)
				}
			}
		}
	}
	require.Contains(t, actions, "status")
	for _, action := range actions {
		assert.False(t, called[action] && action != "group", "%s is called with the command; pass the values of the flags", action)
	}
}
