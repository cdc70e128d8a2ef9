module kontiki/tests/member

go 1.27.0
