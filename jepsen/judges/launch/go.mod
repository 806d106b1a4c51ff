module holdfast/judges/launch

go 1.26.0
