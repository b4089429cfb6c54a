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
			Name:  ast.NewIdent(target.Name()),
			Decls: slices.Concat(usedBy(decl, imports), siblingImports(decl, current, target), []ast.Decl{decl}),
		})
		if spec != nil {
			local := ast.NewIdent("moved" + name)
			aliases = append(aliases,
				&ast.GenDecl{Tok: token.IMPORT, Specs: []ast.Spec{&ast.ImportSpec{
					Name: local, Path: &ast.BasicLit{Kind: token.STRING, Value: strconv.Quote(target.Path())},
				}}},
				&ast.GenDecl{Tok: token.TYPE, Specs: []ast.Spec{&ast.TypeSpec{
					Name: ast.NewIdent(name), TypeParams: spec.TypeParams, Assign: spec.Pos(), Type: aliasedType(local, spec),
				}}})
		}
	}
	file.Decls = append(kept, aliases...)
}

// aliasedType returns the expression for the type of spec in the package pkg, instantiated with its
// own type parameters.
func aliasedType(pkg *ast.Ident, spec *ast.TypeSpec) ast.Expr {
	name := &ast.SelectorExpr{X: pkg, Sel: ast.NewIdent(spec.Name.Name)}
	if spec.TypeParams == nil {
		return name
	}
	instance := &ast.IndexListExpr{X: name}
	for _, field := range spec.TypeParams.List {
		for _, param := range field.Names {
			instance.Indices = append(instance.Indices, ast.NewIdent(param.Name))
		}
	}
	return instance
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

// siblingImports returns dot imports for the types in decl that moved from pkg to another package
// than target. The snapshot names them without a qualifier.
func siblingImports(decl ast.Decl, pkg, target *types.Package) []ast.Decl {
	var imports []ast.Decl
	seen := map[*types.Package]bool{nil: true, target: true}
	notTypes := map[*ast.Ident]bool{}
	for node := range ast.Preorder(decl) {
		switch n := node.(type) {
		case *ast.FuncDecl:
			notTypes[n.Name] = true
		case *ast.SelectorExpr:
			notTypes[n.Sel] = true
		case *ast.Field:
			for _, name := range n.Names {
				notTypes[name] = true
			}
		case *ast.Ident:
			if other := movedTo(pkg, n.Name); !notTypes[n] && !seen[other] {
				seen[other] = true
				imports = append(imports, &ast.GenDecl{Tok: token.IMPORT, Specs: []ast.Spec{&ast.ImportSpec{
					Name: ast.NewIdent("."), Path: &ast.BasicLit{Kind: token.STRING, Value: strconv.Quote(other.Path())},
				}}})
			}
		}
	}
	return imports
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
