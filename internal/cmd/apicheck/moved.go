package main

import (
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"strconv"
)

// followMoves repeats in the snapshot each move of a type to another package that left an alias
// behind. Such a move breaks no program, but apidiff reports every use of the type as changed. The
// type's old and new definitions are then compared in its new package.
func (s *snapshot) followMoves(path string, file *ast.File) {
	current, err := s.dependencies.Import(path)
	if err != nil {
		return // run reports the removed package
	}
	imports := slices.DeleteFunc(slices.Clone(file.Decls), func(d ast.Decl) bool {
		g, ok := d.(*ast.GenDecl)
		return !ok || g.Tok != token.IMPORT
	})
	var kept, aliases []ast.Decl
	for _, decl := range file.Decls {
		name, spec := declaredType(decl)
		target := movedTo(current, name)
		if target == nil || spec != nil && spec.Assign.IsValid() {
			kept = append(kept, decl)
			continue
		}
		s.files[target.Path()] = append(s.files[target.Path()], &ast.File{
			Name: ast.NewIdent(target.Name()), Decls: append(usedBy(decl, imports), decl),
		})
		if spec != nil {
			local := ast.NewIdent("moved" + name)
			aliases = append(aliases,
				&ast.GenDecl{Tok: token.IMPORT, Specs: []ast.Spec{&ast.ImportSpec{
					Name: local, Path: &ast.BasicLit{Kind: token.STRING, Value: strconv.Quote(target.Path())},
				}}},
				&ast.GenDecl{Tok: token.TYPE, Specs: []ast.Spec{&ast.TypeSpec{
					Name: ast.NewIdent(name), Assign: spec.Pos(), Type: &ast.SelectorExpr{X: local, Sel: ast.NewIdent(name)},
				}}})
		}
	}
	file.Decls = append(kept, aliases...)
}

// declaredType returns the name of the type that decl declares or is a method of. The spec is nil
// for a method.
func declaredType(decl ast.Decl) (string, *ast.TypeSpec) {
	switch d := decl.(type) {
	case *ast.GenDecl:
		if spec, ok := d.Specs[0].(*ast.TypeSpec); ok {
			return spec.Name.Name, spec
		}
	case *ast.FuncDecl:
		if d.Recv != nil {
			for node := range ast.Preorder(d.Recv.List[0].Type) {
				if ident, ok := node.(*ast.Ident); ok {
					return ident.Name, nil
				}
			}
		}
	}
	return "", nil
}

// movedTo returns the package that defines the type, if pkg only has an alias of the same name.
func movedTo(pkg *types.Package, name string) *types.Package {
	if object, ok := pkg.Scope().Lookup(name).(*types.TypeName); ok {
		if named, ok := types.Unalias(object.Type()).(*types.Named); ok && named.Obj().Name() == name && named.Obj().Pkg() != pkg {
			return named.Obj().Pkg()
		}
	}
	return nil
}

// usedBy returns the import declarations that decl refers to.
func usedBy(decl ast.Decl, imports []ast.Decl) []ast.Decl {
	used := map[string]bool{}
	for node := range ast.Preorder(decl) {
		if selector, ok := node.(*ast.SelectorExpr); ok {
			used[types.ExprString(selector.X)] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(imports), func(d ast.Decl) bool {
		return !used[d.(*ast.GenDecl).Specs[0].(*ast.ImportSpec).Name.Name]
	})
}
